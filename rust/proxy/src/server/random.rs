//! Generates the random bytes that logins need.

/// A SCRAM nonce: 18 random bytes, as 24 printable characters.
pub fn generate_nonce() -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut bytes = [0; 24];
    fill_random(&mut bytes);
    bytes
        .iter()
        .map(|byte| char::from(LETTERS[usize::from(byte & 63)]))
        .collect()
}

/// Fills `bytes` from the system's random source.
pub fn fill_random(bytes: &mut [u8]) {
    // Without random bytes, no login can be made safe.
    if getrandom::fill(bytes).is_err() {
        std::process::abort();
    }
}
