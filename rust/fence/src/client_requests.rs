//! Accepts client connections, reads their requests, and sends replies and events.

use serde_json::{Value, json};

use crate::control_socket::{ControlClient, ReadResult, send_packet};
use crate::log;
use crate::protocol::{self, RequestError};
use crate::supervisor::{CLIENTS_MAX, ClientToken, Supervisor};

impl Supervisor {
    pub fn accept_clients(&mut self) {
        while let Some((uid, fd)) = self.resources.listener.accept() {
            let own = nix::unistd::geteuid().as_raw();
            let known = [0, own, self.resources.user.uid].contains(&uid);
            let token = self.next_client;
            if !known || self.clients.len() >= CLIENTS_MAX || self.watch_fd(&fd, token).is_err() {
                log::warning(format_args!("refused a caller with uid {uid}"));
                let message =
                    format!("uid {uid} may not use this fence, or it has too many clients");
                let error = json!({"code": "peer_refused", "message": message});
                send_packet(&fd, &json!({"id": null, "error": error}));
                continue;
            }
            self.next_client += 1;
            self.clients.insert(token, ControlClient::new(fd));
        }
    }

    pub fn read_requests(&mut self, from: ClientToken) {
        let Some(client) = self.clients.get(&from) else {
            return;
        };
        let reply = match client.read_packet() {
            ReadResult::Nothing => return,
            ReadResult::Gone => return self.remove_client(from),
            ReadResult::TooLong => {
                let refused = RequestError::new("bad_request", "the packet is too long");
                Some(protocol::encode_reply(0, Err(refused)))
            }
            ReadResult::Packet(packet) => match protocol::parse_request(&packet) {
                Ok(request) => self.handle_request(from, request),
                Err(reply) => Some(reply),
            },
        };
        if let Some(reply) = reply {
            self.send_reply(from, &reply);
        }
    }

    /// Sends a reply. A client that does not read is dropped; it can reconnect and ask again.
    pub fn send_reply(&mut self, to: ClientToken, reply: &Value) {
        if self.clients.get(&to).is_some_and(|client| !client.send_json(reply)) {
            self.remove_client(to);
        }
    }

    pub fn broadcast_event(&mut self, event: &Value) {
        let unreachable = |(token, client): (&ClientToken, &ControlClient)| {
            (client.subscribed && !client.send_json(event)).then_some(*token)
        };
        for token in self.clients.iter().filter_map(unreachable).collect::<Vec<_>>() {
            self.remove_client(token);
        }
    }

    pub fn remove_client(&mut self, client: ClientToken) {
        if let Some(gone) = self.clients.remove(&client) {
            // Closing does not remove it from epoll: a child that has not called exec holds it open
            // too.
            self.unwatch_fd(&gone.fd);
        }
    }
}
