//! Sockets and their buffers.

pub mod buffers;
pub mod prefixed;
pub mod proxy_protocol;
pub mod stream;
