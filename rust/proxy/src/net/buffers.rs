//! A shard's pool of I/O buffers.
//!
//! A client has data in flight only briefly, so an idle client keeps no buffer. An active one takes
//! the most recently returned buffer, which is still in the CPU's cache and needs no allocation.

use std::cell::RefCell;

use bytes::BytesMut;

/// The size of a new buffer, in bytes. Most reads are shorter.
const SIZE: usize = 4 << 10;
/// A buffer that has grown beyond this is freed.
const LARGEST: usize = 4 * SIZE;
/// The most spare buffers to keep.
const MOST: usize = 32;

thread_local! {
    /// One pool for each shard's thread.
    static SPARE: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Gives a buffer memory from the pool, if it has none.
pub fn acquire_buffer(buffer: &mut BytesMut) {
    if buffer.capacity() == 0 {
        let spare = SPARE.with_borrow_mut(Vec::pop);
        *buffer = spare.unwrap_or_else(|| BytesMut::with_capacity(SIZE));
    }
}

/// Returns an empty buffer's memory to the pool.
///
/// A buffer can own memory even at zero capacity, because reading advances its start.
#[inline]
pub fn release_buffer(buffer: &mut BytesMut) {
    // A buffer that never had memory has a dangling pointer.
    if buffer.is_empty() && buffer.as_ptr() != std::ptr::dangling() {
        return_to_pool(buffer);
    }
}

fn return_to_pool(buffer: &mut BytesMut) {
    let mut own = std::mem::take(buffer);
    // Reclaim the part that was read, unless other buffers share it.
    let is_large = own.try_reclaim(LARGEST + 1);
    if !is_large && own.try_reclaim(SIZE) {
        SPARE.with_borrow_mut(|spare| {
            if spare.len() < MOST {
                spare.push(own);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Buf;

    fn spare() -> usize {
        SPARE.with_borrow(Vec::len)
    }

    #[test]
    fn what_was_read_empty_is_lent_to_the_next_and_what_is_not_stays() {
        let mut buffer = BytesMut::new();
        acquire_buffer(&mut buffer);
        let place = buffer.as_ptr();
        buffer.extend_from_slice(&[1; SIZE]);
        release_buffer(&mut buffer);
        assert_eq!((buffer.len(), spare()), (SIZE, 0));
        buffer.advance(SIZE);
        release_buffer(&mut buffer);
        assert_eq!((buffer.capacity(), spare()), (0, 1));
        acquire_buffer(&mut buffer);
        assert_eq!((buffer.as_ptr(), buffer.capacity(), spare()), (place, SIZE, 0));
    }

    #[test]
    fn what_never_had_any_is_known_by_where_it_points() {
        assert_eq!(BytesMut::new().as_ptr(), std::ptr::dangling());
    }

    #[test]
    fn no_more_is_kept_than_a_few_of_the_usual_size() {
        release_buffer(&mut BytesMut::new());
        release_buffer(&mut BytesMut::with_capacity(LARGEST + 1));
        assert_eq!(spare(), 0);
        let mut all: Vec<_> = (0..=MOST).map(|_| BytesMut::with_capacity(SIZE)).collect();
        all.iter_mut().for_each(release_buffer);
        assert_eq!(spare(), MOST);
    }
}
