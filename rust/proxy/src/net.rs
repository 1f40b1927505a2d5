//! Sockets and their buffers: what the proxy reads from and writes to.

pub mod buffers;
pub mod prefixed;
pub mod proxy_protocol;
pub mod stream;
