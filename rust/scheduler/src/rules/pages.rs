//! Names the page of a request, with a bounded number of names.
//!
//! A page is a method, a path, and the names of the query's parameters.  A segment with a digit is taken for an ID.
//! A segment or a query gets a name of its own only when it is seen again.  Until then, and when its parent has many
//! children, it counts with its siblings as `*`.  So a crawler on a million articles is one page.

use std::collections::{HashMap, HashSet};

const MOST_SEGMENTS: usize = 6;
const MOST_PARAMETERS: usize = 6;
const LONGEST_WORD: usize = 40;
const MOST_CHILDREN: usize = 32;
const MOST_NAMES: usize = 2048;
const MOST_CANDIDATES: usize = 256;
const KEPT_PER_USE_S: f64 = 60.0;
const FORGET_AFTER_S: f64 = 3600.0;
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

#[derive(Default)]
pub struct PageNames {
    /// When each name will be forgotten.  Each use adds a minute, so a scanner's paths soon make room.
    established: HashMap<String, f64>,
    children: HashMap<String, usize>,
    /// The names that were seen once.
    candidates: HashSet<String>,
}

impl PageNames {
    /// Returns a name like `GET /orders/*?page`.
    pub fn name(&mut self, now_s: f64, method: &str, path: &str, query: &str) -> String {
        let mut name = String::with_capacity(64);
        name.push_str(if METHODS.contains(&method) { method } else { "OTHER" });
        name.push(' ');
        for segment in path.split('/').skip(1).take(MOST_SEGMENTS) {
            let parent_len = name.len();
            name.push('/');
            if !is_word(segment) {
                name.push('*');
                continue;
            }
            name.push_str(segment);
            if !segment.is_empty() && !self.establish(now_s, &name, parent_len) {
                name.replace_range(parent_len.., "/*");
                return name;
            }
        }
        if !query.is_empty() {
            let parent_len = name.len();
            name.push('?');
            name.push_str(&list_parameters(query));
            if !self.establish(now_s, &name, parent_len) {
                name.replace_range(parent_len.., "?*");
            }
        }
        name
    }

    /// Notes a use of this name, and returns whether it stands for itself.
    fn establish(&mut self, now_s: f64, name: &str, parent_len: usize) -> bool {
        if let Some(until_s) = self.established.get_mut(name) {
            *until_s = (until_s.max(now_s) + KEPT_PER_USE_S).min(now_s + FORGET_AFTER_S);
            return true;
        }
        let parent = &name[..parent_len];
        if self.established.len() >= MOST_NAMES || self.children.get(parent) >= Some(&MOST_CHILDREN) {
            return false;
        }
        if !self.candidates.remove(name) {
            if self.candidates.len() >= MOST_CANDIDATES {
                self.candidates.clear();
            }
            self.candidates.insert(name.to_owned());
            return false;
        }
        *self.children.entry(parent.to_owned()).or_default() += 1;
        self.established.insert(name.to_owned(), now_s + KEPT_PER_USE_S);
        true
    }

    /// Makes room for the pages of a new release, or after a crawler.
    pub fn forget_unused(&mut self, now_s: f64) {
        self.established.retain(|_, until_s| now_s < *until_s);
        self.children.clear();
        for name in self.established.keys() {
            let parent_len = name.find('?').or_else(|| name.rfind('/')).unwrap_or_default();
            *self.children.entry(name[..parent_len].to_owned()).or_default() += 1;
        }
    }
}

fn is_word(text: &str) -> bool {
    text.len() <= LONGEST_WORD && !text.bytes().any(|byte| byte.is_ascii_digit())
}

fn list_parameters(query: &str) -> String {
    let names = query
        .split('&')
        .map(|pair| pair.split_once('=').map_or(pair, |(name, _)| name));
    let mut names: Vec<&str> = names.filter(|name| is_word(name)).take(MOST_PARAMETERS).collect();
    names.sort_unstable();
    names.dedup();
    names.join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settled_name(names: &mut PageNames, path: &str, query: &str) -> String {
        (0..10).map(|_| names.name(0.0, "GET", path, query)).last().unwrap()
    }

    #[test]
    fn ids_and_values_are_no_part_of_a_page() {
        let mut names = PageNames::default();
        assert_eq!(settled_name(&mut names, "/", ""), "GET /");
        assert_eq!(
            settled_name(&mut names, "/orders/17/items/", "sort=up&page=2"),
            "GET /orders/*/items/?page&sort"
        );
    }

    #[test]
    fn rare_paths_count_with_their_siblings() {
        let mut names = PageNames::default();
        settled_name(&mut names, "/blog/about", "");
        assert_eq!(names.name(0.0, "GET", "/blog/a-slug/comments", ""), "GET /blog/*");
        assert_eq!(names.name(0.0, "GET", "/blog/about", "anything=1"), "GET /blog/about?*");
    }

    #[test]
    fn a_scanner_takes_the_names_only_for_a_minute() {
        let mut names = PageNames::default();
        settled_name(&mut names, "/cart", "");
        for number in 0..80 {
            names.name(0.0, "GET", &format!("/{}.php", "a".repeat(number / 2 % 35)), "");
        }
        names.forget_unused(2.0 * KEPT_PER_USE_S + 1.0);
        assert_eq!(names.name(0.0, "GET", "/cart", ""), "GET /cart");
        assert_eq!(settled_name(&mut names, "/checkout", ""), "GET /checkout");
    }

    #[test]
    fn no_paths_fill_the_memory_and_old_names_make_room() {
        let mut names = PageNames::default();
        let word = |number: u32| char::from_u32(u32::from('a') + number % 26).unwrap();
        for number in 0..20_000 {
            settled_name(
                &mut names,
                &format!("/{}/{}/{}", word(number), word(number / 26), word(number / 676)),
                "",
            );
        }
        assert!(names.established.len() <= MOST_NAMES && names.candidates.len() <= MOST_CANDIDATES);
        assert_eq!(settled_name(&mut names, "/new", ""), "GET /*");
        names.forget_unused(FORGET_AFTER_S);
        assert_eq!(settled_name(&mut names, "/new", ""), "GET /new");
    }
}
