//! Maps client messages to steps, and server messages to their tags.

use flightmode_wire::client::{FromClient, StatementOrPortal};
use flightmode_wire::server::{FromServer, TxStatus};

use crate::pending_replies::RequestKind;

/// Whether this step waits in `naming` for its answer.
pub fn is_parse_or_close(step: RequestKind) -> bool {
    matches!(step, RequestKind::Parse | RequestKind::Close)
}

pub fn step_of(message: &FromClient) -> Option<RequestKind> {
    Some(match message {
        FromClient::Query(_) => RequestKind::Query,
        FromClient::Parse(_) => RequestKind::Parse,
        FromClient::Bind(_) => RequestKind::Bind,
        FromClient::Describe(StatementOrPortal::Statement(_)) => RequestKind::DescribeStatement,
        FromClient::Describe(StatementOrPortal::Portal(_)) => RequestKind::DescribePortal,
        FromClient::Execute { .. } => RequestKind::Execute,
        FromClient::Close(_) => RequestKind::Close,
        FromClient::Sync => RequestKind::Sync,
        FromClient::FunctionCall(_) => RequestKind::FunctionCall,
        _ => return None,
    })
}

pub fn tag_of(message: &FromServer) -> (u8, Option<TxStatus>) {
    if let FromServer::ReadyForQuery(status) = message {
        return (b'Z', Some(*status));
    }
    let tag = match message {
        FromServer::ParseComplete => b'1',
        FromServer::BindComplete => b'2',
        FromServer::CloseComplete => b'3',
        FromServer::NoData => b'n',
        FromServer::PortalSuspended => b's',
        FromServer::EmptyQueryResponse => b'I',
        FromServer::CopyDone => b'c',
        FromServer::RowDescription(_) => b'T',
        FromServer::ParameterDescription(_) => b't',
        FromServer::DataRow(_) => b'D',
        FromServer::FunctionCallResponse(_) => b'V',
        FromServer::CopyIn(_) => b'G',
        FromServer::CopyOut(_) => b'H',
        FromServer::CopyBoth(_) => b'W',
        FromServer::CopyData(_) => b'd',
        FromServer::CommandComplete(_) => b'C',
        FromServer::Error(_) => b'E',
        FromServer::Notice(_) => b'N',
        FromServer::ParameterStatus { .. } => b'S',
        FromServer::Notification { .. } => b'A',
        FromServer::Authentication(_) => b'R',
        FromServer::BackendKeyData(_) => b'K',
        FromServer::NegotiateProtocolVersion { .. } => b'v',
        FromServer::ReadyForQuery(_) => b'Z',
    };
    (tag, None)
}
