//! Tells the heavy clients from a page's other visitors, so that those don't queue behind them.
//!
//! A client is heavy once it has many requests open, and stays so until it has none.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

const MANY_REQUESTS: usize = 4;

#[derive(Default, Debug)]
pub struct Client {
    open: usize,
    pub running: usize,
    pub is_heavy: bool,
}

#[derive(Default)]
pub struct Clients {
    with_requests: HashMap<IpAddr, Client>,
}

impl Clients {
    /// Returns a client that has a request open.
    pub fn get(&self, address: IpAddr) -> &Client {
        &self.with_requests[&address]
    }

    /// Returns whether the client becomes heavy now.
    pub fn note_arrival(&mut self, address: IpAddr) -> bool {
        let client = self.with_requests.entry(address).or_default();
        client.open += 1;
        client.open >= MANY_REQUESTS && !std::mem::replace(&mut client.is_heavy, true)
    }

    pub fn note_start(&mut self, address: IpAddr) {
        self.with_requests.entry(address).or_default().running += 1;
    }

    pub fn note_end(&mut self, address: IpAddr, has_run: bool) {
        let client = self.with_requests.get_mut(&address).expect("the request was open");
        client.open -= 1;
        client.running -= usize::from(has_run);
        if client.open == 0 {
            self.with_requests.remove(&address);
        }
    }
}

/// An IPv6 client has a whole /64.
pub fn name_client(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}
