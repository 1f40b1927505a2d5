//! Splits SQL into tokens, as Postgres does.
//!
//! The proxy only needs to recognise a few statements, such as SET and BEGIN. It must do that in
//! microseconds, and correctly for all SQL that Postgres accepts. So this is a small lexer without
//! a grammar. SQL that it can't split is an error, which pins the session.
//!
//! Source: Postgres manual, "Lexical Structure"; `scan.l`.

/// A token of SQL. Comments and white space produce none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// A key word or name without quotes, as it was written.
    Word(&'a [u8]),
    /// A name in double quotes, without them.
    Quoted(Vec<u8>),
    /// The value of a string constant.
    Text(Vec<u8>),
    /// A string constant whose value only the server knows, for example because of its escapes.
    Escaped,
    /// A number, as it was written; always without a sign.
    Number(&'a [u8]),
    /// The number of a parameter such as `$1`. 0 if no Bind could have that number.
    Parameter(u16),
    /// Any other byte: of an operator, a parenthesis, a comma, a semicolon.
    Sign(u8),
    /// Stands for any run of constants and operators in a long statement.
    Values,
}

impl Token<'_> {
    /// Whether it is this key word.
    #[inline]
    pub fn is_keyword(&self, word: &str) -> bool {
        matches!(self, Self::Word(found) if found.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Whether it is one of these key words.
    #[inline]
    pub fn is_any_keyword(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is_keyword(word))
    }

    /// Whether this is an identifier that starts with `front`, which is in lower case.
    pub fn has_name_prefix(&self, front: &str) -> bool {
        let front = front.as_bytes();
        match self {
            Self::Word(word) => word
                .get(..front.len())
                .is_some_and(|found| found.eq_ignore_ascii_case(front)),
            Self::Quoted(name) => name.starts_with(front),
            _ => false,
        }
    }

    /// Whether this is the identifier `name`, which is in lower case.
    pub fn is_name(&self, name: &str) -> bool {
        match self {
            Self::Word(_) => self.is_keyword(name),
            Self::Quoted(found) => found == name.as_bytes(),
            _ => false,
        }
    }

    /// The identifier's name. It is folded to lower case unless it is quoted.
    pub fn name(&self) -> Option<Vec<u8>> {
        match self {
            Self::Word(word) => Some(word.to_ascii_lowercase()),
            Self::Quoted(name) => Some(name.clone()),
            _ => None,
        }
    }
}

/// How many tokens are kept exactly. Longer SQL is usually the rows of an INSERT, an IN list or a
/// dump, where only names matter. Without this limit, 50 MB of SQL would need 1 GB of tokens.
const EXACT: usize = 4096;
/// The maximum number of tokens (32 MB). No real application sends more.
const MOST: usize = 1 << 20;

/// The SQL ends inside a constant or comment, uses unsupported syntax (`U&''`), or has too many
/// tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LexError;

/// Splits `sql` into tokens. `standard_strings` is the server's `standard_conforming_strings`: if
/// true, a backslash in `''` is no escape.
pub fn tokenize(sql: &[u8], standard_strings: bool) -> Result<Vec<Token<'_>>, LexError> {
    let mut lexer = Lexer {
        rest: sql,
        standard_strings,
    };
    // Reserve enough for most statements, to avoid repeated growth.
    let mut found = Vec::with_capacity((sql.len() / 5).min(128) + 4);
    loop {
        lexer.skip_blank()?;
        if lexer.rest.is_empty() {
            return Ok(found);
        }
        let token = lexer.read_token()?;
        if found.len() < EXACT {
            found.push(token);
        } else if found.len() < MOST {
            push_compacted(&mut found, token);
        } else {
            return Err(LexError);
        }
    }
}

/// Appends a token of a long statement. Merges adjacent constants into one token.
fn push_compacted<'a>(found: &mut Vec<Token<'a>>, token: Token<'a>) {
    let is_value = match &token {
        Token::Word(_) => token.is_any_keyword(&["null", "default", "true", "false"]),
        Token::Quoted(_) => false,
        Token::Sign(sign) => !matches!(sign, b'(' | b')' | b';' | b'.'),
        _ => true,
    };
    if !is_value {
        if token == Token::Sign(b')') {
            drop_repeated_row(found);
        }
        found.push(token);
    } else if found.last() != Some(&Token::Values) {
        found.push(Token::Values);
    }
}

/// Before a row's closing parenthesis, drops the row if it has the same tokens as the previous one.
fn drop_repeated_row(found: &mut Vec<Token>) {
    /// How many tokens to search backwards for the opening parenthesis.
    const WIDEST: usize = 256;
    let recent = found.len().saturating_sub(WIDEST);
    let opened = |token: &Token| *token == Token::Sign(b'(');
    let Some(width) = found[recent..].iter().rev().position(opened) else {
        return;
    };
    let (before, row) = found.split_at(found.len() - width - 1);
    if row.contains(&Token::Sign(b')')) {
        // This parenthesis closes an outer group.
        return;
    }
    if let [same @ .., Token::Sign(b')'), Token::Values] = before
        && same.ends_with(row)
    {
        found.truncate(same.len());
    }
}

/// A token and its byte range in the SQL.
pub struct Span<'a> {
    pub token: Token<'a>,
    pub from: usize,
    pub to: usize,
}

/// Like [`tokenize`], with byte ranges.
pub fn tokenize_with_spans(sql: &[u8], standard_strings: bool) -> Result<Vec<Span<'_>>, LexError> {
    let mut lexer = Lexer {
        rest: sql,
        standard_strings,
    };
    let mut found = Vec::new();
    loop {
        lexer.skip_blank()?;
        if lexer.rest.is_empty() {
            return Ok(found);
        }
        let from = sql.len() - lexer.rest.len();
        let token = lexer.read_token()?;
        let to = sql.len() - lexer.rest.len();
        if found.len() == MOST {
            return Err(LexError);
        }
        found.push(Span { token, from, to });
    }
}

struct Lexer<'a> {
    rest: &'a [u8],
    standard_strings: bool,
}

impl<'a> Lexer<'a> {
    fn take_bytes(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(count.min(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, is_part: impl Fn(u8) -> bool) -> &'a [u8] {
        let end = self.rest.iter().position(|byte| !is_part(*byte));
        self.take_bytes(end.unwrap_or(self.rest.len()))
    }

    fn skip_blank(&mut self) -> Result<(), LexError> {
        loop {
            self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c));
            if self.rest.starts_with(b"--") {
                self.take_while(|byte| byte != b'\n' && byte != b'\r');
            } else if self.rest.starts_with(b"/*") {
                self.skip_comment()?;
            } else {
                return Ok(());
            }
        }
    }

    /// Skips a block comment, which may be nested.
    fn skip_comment(&mut self) -> Result<(), LexError> {
        let mut depth = 0usize;
        loop {
            if self.rest.starts_with(b"/*") {
                depth += 1;
                self.take_bytes(2);
            } else if self.rest.starts_with(b"*/") {
                depth -= 1;
                self.take_bytes(2);
                if depth == 0 {
                    return Ok(());
                }
            } else if self.take_bytes(1).is_empty() {
                return Err(LexError);
            }
        }
    }

    fn read_token(&mut self) -> Result<Token<'a>, LexError> {
        let first = self.rest[0];
        let second = self.rest.get(1).copied().unwrap_or(0);
        match (first, second) {
            (b'\'', _) => self.read_string(!self.standard_strings),
            (b'e' | b'E', b'\'') => {
                self.take_bytes(1);
                let mut text = self.read_string(true)?;
                loop {
                    // A string may continue on the next line, and escapes apply there too.
                    let mut ahead = Lexer { ..*self };
                    ahead.skip_blank()?;
                    if ahead.rest.first() != Some(&b'\'') {
                        return Ok(text);
                    }
                    ahead.read_string(true)?;
                    (*self, text) = (ahead, Token::Escaped);
                }
            }
            // Bit strings and `N''`: the server converts them, so their text is not their value.
            (b'b' | b'B' | b'x' | b'X' | b'n' | b'N', b'\'') => {
                self.take_bytes(1);
                self.read_string(first.eq_ignore_ascii_case(&b'n') && !self.standard_strings)?;
                Ok(Token::Escaped)
            }
            (b'u' | b'U', b'&') if matches!(self.rest.get(2), Some(b'\'' | b'"')) => Err(LexError),
            (b'"', _) => self.read_quoted_name(),
            (b'$', b'0'..=b'9') => {
                self.take_bytes(1);
                let digits = self.take_while(|byte| byte.is_ascii_digit());
                let number = std::str::from_utf8(digits).ok();
                let number = number.and_then(|digits| digits.parse().ok());
                Ok(Token::Parameter(number.unwrap_or(0)))
            }
            (b'$', _) => self.read_dollar_string(),
            (b'0'..=b'9', _) | (b'.', b'0'..=b'9') => Ok(Token::Number(self.read_number())),
            (byte, _) if starts_word(byte) => Ok(Token::Word(self.take_while(is_word_byte))),
            (byte, _) => {
                self.take_bytes(1);
                Ok(Token::Sign(byte))
            }
        }
    }

    fn read_string(&mut self, backslashes: bool) -> Result<Token<'a>, LexError> {
        self.take_bytes(1);
        let (mut value, mut is_known) = (Vec::new(), true);
        loop {
            let plain = memchr::memchr2(b'\'', b'\\', self.rest).ok_or(LexError)?;
            value.extend_from_slice(self.take_bytes(plain));
            match self.take_bytes(1) {
                b"'" if self.rest.first() == Some(&b'\'') => value.extend(self.take_bytes(1)),
                b"'" if is_known => return Ok(Token::Text(value)),
                b"'" => return Ok(Token::Escaped),
                b"\\" if backslashes => match self.take_bytes(1) {
                    b"'" => value.push(b'\''),
                    b"\\" => value.push(b'\\'),
                    [] => return Err(LexError),
                    _ => is_known = false,
                },
                [] => return Err(LexError),
                byte => value.extend(byte),
            }
        }
    }

    fn read_quoted_name(&mut self) -> Result<Token<'a>, LexError> {
        self.take_bytes(1);
        let mut name = Vec::new();
        loop {
            match self.take_bytes(1) {
                b"\"" if self.rest.first() == Some(&b'"') => name.extend(self.take_bytes(1)),
                b"\"" => return Ok(Token::Quoted(name)),
                [] => return Err(LexError),
                byte => name.extend(byte),
            }
        }
    }

    fn read_dollar_string(&mut self) -> Result<Token<'a>, LexError> {
        let whole = self.rest;
        self.take_bytes(1);
        if self.rest.first().is_some_and(|byte| starts_word(*byte)) {
            self.take_while(|byte| is_word_byte(byte) && byte != b'$');
        }
        if self.rest.first() != Some(&b'$') {
            self.rest = &whole[1..];
            return Ok(Token::Sign(b'$'));
        }
        self.take_bytes(1);
        let mark = &whole[..whole.len() - self.rest.len()];
        let end = self.rest.windows(mark.len()).position(|window| window == mark);
        let value = self.take_bytes(end.ok_or(LexError)?).to_vec();
        self.take_bytes(mark.len());
        Ok(Token::Text(value))
    }

    /// Reads digits, a point and an exponent. A word may follow without a space (`1into t`, up to
    /// Postgres 14).
    fn read_number(&mut self) -> &'a [u8] {
        let whole = self.rest;
        if let [b'0', b'x' | b'X', ..] = whole {
            self.take_bytes(2);
            self.take_while(|byte| byte.is_ascii_hexdigit() || byte == b'_');
        } else {
            self.take_while(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'_'));
            let exponent = match self.rest {
                [b'e' | b'E', b'0'..=b'9', ..] => 1,
                [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => 2,
                _ => 0,
            };
            if exponent > 0 {
                self.take_bytes(exponent);
                self.take_while(|byte| byte.is_ascii_digit() || byte == b'_');
            }
        }
        &whole[..whole.len() - self.rest.len()]
    }
}

fn starts_word(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || byte >= 0x80
}

pub fn is_word_byte(byte: u8) -> bool {
    starts_word(byte) || byte.is_ascii_digit() || byte == b'$'
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cut(sql: &str) -> Vec<Token<'_>> {
        tokenize(sql.as_bytes(), true).unwrap()
    }

    fn text(value: &str) -> Token<'static> {
        Token::Text(value.as_bytes().to_vec())
    }

    #[test]
    fn words_texts_and_signs() {
        let found = cut("SELECT \"A\"\"b\", 'it''s', $1, 1.5e-3;");
        assert_eq!(
            found,
            [
                Token::Word(b"SELECT"),
                Token::Quoted(b"A\"b".to_vec()),
                Token::Sign(b','),
                text("it's"),
                Token::Sign(b','),
                Token::Parameter(1),
                Token::Sign(b','),
                Token::Number(b"1.5e-3"),
                Token::Sign(b';'),
            ]
        );
    }

    #[test]
    fn pitfall_03_a_backslash_ends_a_text_or_not_as_the_server_says() {
        let sql = br"'a\' ; set x to y --'";
        assert!(tokenize(sql, true).unwrap().len() > 3, "the text ends at the backslash");
        assert_eq!(tokenize(sql, false), Ok(vec![text("a' ; set x to y --")]));
        assert_eq!(cut(r"E'\'x'"), [text("'x")]);
    }

    #[test]
    fn pitfall_03_comments_nest_and_dollar_texts_hide_everything() {
        assert_eq!(cut("/* a /* b */ set */ select--x\n1").len(), 2);
        assert_eq!(cut("$a$ $b$ ' $a$"), [text(" $b$ ' ")]);
        assert_eq!(cut("$$;$$"), [text(";")]);
        assert_eq!(cut("a$b$c"), [Token::Word(b"a$b$c")]);
    }

    #[test]
    fn no_comment_and_no_word_hides_behind_a_number() {
        assert_eq!(cut("0x1E-- it's\n+ f()").len(), 5);
        assert_eq!(cut("1e--'\n'x'"), cut("1 e 'x'"));
        assert_eq!(cut("1into t"), cut("1 into t"));
        assert_eq!(cut("1.5e+3 .5E2"), cut("1.5e+3\n.5E2"));
    }

    #[test]
    fn a_text_that_goes_on_keeps_its_escapes() {
        let words = cut("E'it'\n'\\'s', f(), E'it' -- and\n'\\'s'");
        assert_eq!(words.first(), Some(&Token::Escaped));
        assert_eq!(words.len(), 7);
        assert_eq!(cut("'a'\n'b'").len(), 2);
    }

    #[test]
    fn rows_without_end_take_no_room_and_hide_no_name() {
        let row = "(1, 'it''s', NULL, -2.5, '{}'::jsonb), ";
        let rows = row.repeat(100_000);
        let sql = format!("insert into t values {rows}(f(1)); select set_config('a', 'b', false)");
        let found = cut(&sql);
        assert!(found.len() < 2 * EXACT, "{}", found.len());
        assert!(found.iter().any(|token| token.is_keyword("f")));
        assert!(found.iter().any(|token| token.is_keyword("set_config")));
        let check = "check (((lower((a)::text) = (a)::text) and ((a)::text = 'b'))); ";
        let dump = format!("{}; set x to 1", check.repeat(1000));
        let depth = cut(&dump).iter().fold(0, |depth, token| match token {
            Token::Sign(b'(') => depth + 1,
            Token::Sign(b')') => depth - 1,
            _ => depth,
        });
        assert_eq!(depth, 0, "or no statement behind it would be seen");
        assert_eq!(tokenize("a;".repeat(MOST).as_bytes(), true), Err(LexError));
        assert!(tokenize(")".repeat(MOST).as_bytes(), true).is_ok());
    }

    #[test]
    fn what_does_not_end_is_unreadable() {
        for sql in ["'a", "\"a", "/* /* */", "$a$ $b$", "E'\\", "U&'x'"] {
            assert_eq!(tokenize(sql.as_bytes(), true), Err(LexError), "{sql}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_cut_or_unreadable(
            sql in proptest::collection::vec(
                prop_oneof![proptest::sample::select(&b"'\"$-/*\\;eE aU&1."[..]), any::<u8>()],
                0..60,
            ),
            standard: bool,
        ) {
            let _ = tokenize(&sql, standard);
        }

        #[test]
        fn any_text_comes_back_from_its_quotes(value in ".*") {
            let sql = format!("'{}'", value.replace('\'', "''"));
            prop_assert_eq!(tokenize(sql.as_bytes(), true), Ok(vec![text(&value)]));
        }
    }
}
