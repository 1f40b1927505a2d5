//! Tests of `pending_replies`: which replies are outstanding, and who gets them.

use flightmode_pooler::pending_replies::{
    PendingReplies, ReplyAction, RequestKind, Requester, SendAction, SkippedSteps, SubstituteReply, UnexpectedReply,
};
use flightmode_wire::server::TxStatus;
use proptest::prelude::*;

use RequestKind::{Bind, Close, CopyEnd, DescribeStatement, Execute, FunctionCall, Parse, Query, Sync};

fn send(replies: &mut PendingReplies, steps: &[RequestKind]) {
    for step in steps {
        assert_eq!(
            replies.on_sent(*step, Requester::Clients),
            SendAction::Forward,
            "{step:?}"
        );
    }
}

/// Feeds replies by their tags. Every `ReadyForQuery` reports an idle session.
fn hear(replies: &mut PendingReplies, tags: &[u8]) {
    for tag in tags {
        let reply = replies.on_reply(*tag, Some(TxStatus::Idle)).unwrap();
        assert!(reply.forward, "{}", char::from(*tag));
    }
}

fn ready(replies: &mut PendingReplies, status: TxStatus) {
    replies.on_reply(b'Z', Some(status)).unwrap();
}

#[test]
fn pitfall_19_a_simple_query_ends_with_ready_and_nothing_else() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Query]);
    hear(&mut replies, b"TDCTDCI");
    assert!(!replies.can_release_server());
    ready(&mut replies, TxStatus::Idle);
    assert!(replies.can_release_server());
}

#[test]
fn a_server_is_not_free_while_a_transaction_is_open() {
    for status in [TxStatus::Open, TxStatus::Failed] {
        let mut replies = PendingReplies::new();
        send(&mut replies, &[Query]);
        hear(&mut replies, b"C");
        ready(&mut replies, status);
        assert!(!replies.can_release_server());
        assert!(!replies.is_running());
    }
}

#[test]
fn pitfall_16_a_pipeline_with_several_syncs_is_over_after_the_last() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Parse, Bind, Execute, Sync, Bind, Execute, Sync]);
    assert_eq!(replies.pending_ready_count(), 2);
    hear(&mut replies, b"12DCZ");
    assert!(!replies.can_release_server());
    hear(&mut replies, b"2DC");
    assert!(!replies.can_release_server());
    ready(&mut replies, TxStatus::Idle);
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_15_a_flush_without_a_sync_keeps_the_server() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Parse, DescribeStatement]);
    hear(&mut replies, b"1tT");
    assert!(!replies.can_release_server(), "the group is open");
    assert!(!replies.is_running());
    send(&mut replies, &[Bind, Execute, Sync]);
    hear(&mut replies, b"2CZ");
    assert!(replies.can_release_server());
}

/// Feeds an error, and returns the steps that it skips.
fn failed(replies: &mut PendingReplies) -> SkippedSteps {
    *replies.on_reply(b'E', None).unwrap().failed.unwrap()
}

#[test]
fn pitfall_17_an_error_drops_its_group_and_not_the_next() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Parse, Bind, Execute, Sync, Parse, Sync]);
    let reply = replies.on_reply(b'E', None).unwrap();
    assert!(reply.forward);
    assert_eq!(reply.failed.unwrap().dropped, [Parse, Bind, Execute]);
    hear(&mut replies, b"Z1Z");
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_17_what_comes_after_an_error_is_dropped_until_the_sync_comes() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Parse]);
    replies.on_reply(b'E', None).unwrap();
    assert_eq!(replies.on_sent(Bind, Requester::Clients), SendAction::Drop);
    assert_eq!(replies.on_sent(Query, Requester::Clients), SendAction::Drop);
    assert!(!replies.can_release_server());
    send(&mut replies, &[Sync]);
    hear(&mut replies, b"Z");
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_18_a_suspended_portal_ends_its_execute_and_keeps_the_server() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute]);
    hear(&mut replies, b"2DDs");
    assert!(!replies.can_release_server());
    send(&mut replies, &[Execute, Sync]);
    hear(&mut replies, b"DC");
    ready(&mut replies, TxStatus::Idle);
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_20_an_answer_of_ours_waits_for_its_turn() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind]);
    assert_eq!(replies.on_sent(Close, Requester::Local), SendAction::Later);
    send(&mut replies, &[Sync]);
    let reply = replies.on_reply(b'2', None).unwrap();
    assert_eq!((reply.forward, reply.then), (true, vec![Close]));
    hear(&mut replies, b"Z");
    assert_eq!(replies.on_sent(Sync, Requester::Local), SendAction::Answer);
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_17_an_answer_of_ours_is_dropped_with_its_group() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind]);
    assert_eq!(replies.on_sent(Parse, Requester::Local), SendAction::Later);
    assert_eq!(failed(&mut replies).dropped, [Bind, Parse]);
    assert_eq!(replies.on_sent(Close, Requester::Local), SendAction::Drop);
}

#[test]
fn what_we_ask_for_a_client_is_swallowed_and_its_error_is_the_clients() {
    let mut replies = PendingReplies::new();
    assert_eq!(replies.on_sent(Parse, Requester::Ours), SendAction::Forward);
    send(&mut replies, &[Bind, Execute, Sync]);
    assert!(!replies.on_reply(b'1', None).unwrap().forward);
    hear(&mut replies, b"2CZ");

    replies.on_sent(Parse, Requester::Ours);
    send(&mut replies, &[Bind, Sync]);
    let reply = replies.on_reply(b'E', None).unwrap();
    assert!(reply.forward);
    let failed = reply.failed.unwrap();
    assert_eq!(failed.dropped, [Bind]);
    assert_eq!(failed.dropped_ours, [Parse]);
    hear(&mut replies, b"Z");

    replies.on_sent(Query, Requester::Ours);
    assert!(!replies.on_reply(b'E', None).unwrap().forward, "a query of our own");
    assert!(!replies.on_reply(b'Z', Some(TxStatus::Idle)).unwrap().forward);
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_46_notices_settings_and_notifications_answer_nothing() {
    let mut replies = PendingReplies::new();
    hear(&mut replies, b"NSA");
    send(&mut replies, &[Query]);
    hear(&mut replies, b"NSACNSA");
    assert_eq!(replies.pending_ready_count(), 1);
}

#[test]
fn a_reply_that_nobody_asked_for_is_an_error() {
    let mut replies = PendingReplies::new();
    assert_eq!(
        replies.on_reply(b'Z', Some(TxStatus::Idle)),
        Err(UnexpectedReply { tag: b'Z' })
    );
    send(&mut replies, &[Parse, Sync]);
    assert_eq!(replies.on_reply(b'D', None), Err(UnexpectedReply { tag: b'D' }));
    assert_eq!(
        replies.on_reply(b'Z', Some(TxStatus::Idle)),
        Err(UnexpectedReply { tag: b'Z' })
    );
}

#[test]
fn pitfall_22_a_timer_has_nothing_to_time_when_nothing_is_owed() {
    let mut replies = PendingReplies::new();
    assert!(!replies.is_running());
    send(&mut replies, &[Query]);
    assert!(replies.is_running());
    hear(&mut replies, b"CZ");
    assert!(!replies.is_running());
}

#[test]
fn pitfall_43_a_copy_by_a_simple_query_is_over_with_ready() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Query]);
    hear(&mut replies, b"G");
    assert_eq!(
        replies.on_sent(Sync, Requester::Clients),
        SendAction::Drop,
        "ignored among rows"
    );
    assert_eq!(replies.on_copy_end_sent(), SendAction::Forward);
    hear(&mut replies, b"CZ");
    assert!(replies.can_release_server());
    send(&mut replies, &[Query]);
    hear(&mut replies, b"HddcCZ");
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_43_a_copy_that_was_sent_ahead_counts_its_own_sync_only() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute]);
    assert_eq!(replies.on_copy_end_sent(), SendAction::Forward);
    send(&mut replies, &[Sync]);
    hear(&mut replies, b"2GC");
    assert!(!replies.can_release_server());
    hear(&mut replies, b"Z");
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_43_a_sync_before_the_rows_is_a_part_of_the_copy() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute, Sync]);
    hear(&mut replies, b"2G");
    assert_eq!(replies.pending_ready_count(), 0, "the server ignores that Sync");
    assert_eq!(replies.on_copy_end_sent(), SendAction::Forward);
    send(&mut replies, &[Sync]);
    hear(&mut replies, b"CZ");
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_43_a_copy_that_fails_is_over_with_the_sync_behind_its_rows() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute, Sync]);
    hear(&mut replies, b"2G");
    assert!(
        failed(&mut replies).in_doubt,
        "the server may not have read the first Sync"
    );
    assert_eq!(replies.pending_ready_count(), 0, "and nobody sends it another one");
    assert_eq!(replies.on_copy_end_sent(), SendAction::Drop);
    assert!(!replies.can_release_server());
    send(&mut replies, &[Sync]);
    hear(&mut replies, b"Z");
    assert!(replies.can_release_server());
    assert!(replies.on_reply(b'Z', Some(TxStatus::Idle)).is_err(), "once");
}

#[test]
fn pitfall_43_a_sync_among_rows_is_for_the_server_to_ignore_or_to_answer() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute]);
    hear(&mut replies, b"2G");
    assert_eq!(replies.on_sent(Sync, Requester::Clients), SendAction::Forward);
    assert!(failed(&mut replies).in_doubt);
    hear(&mut replies, b"Z");
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_43_a_copy_that_fails_before_its_rows_has_its_sync_answered() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute, Sync]);
    hear(&mut replies, b"2G");
    replies.on_reply(b'E', None).unwrap();
    let reply = replies.on_reply(b'Z', Some(TxStatus::Idle)).unwrap();
    assert!(
        reply.forward,
        "a view takes no rows, and its server has not read that far"
    );
    assert_eq!(replies.on_copy_end_sent(), SendAction::Drop);
    send(&mut replies, &[Sync]);
    hear(&mut replies, b"Z");
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_43_a_sync_behind_a_simple_copy_is_never_answered() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Query, Sync]);
    hear(&mut replies, b"G");
    assert_eq!(replies.pending_ready_count(), 1, "that of the query");
    assert_eq!(replies.on_copy_end_sent(), SendAction::Forward);
    hear(&mut replies, b"CZ");
    assert!(replies.can_release_server());
    assert!(replies.on_reply(b'Z', Some(TxStatus::Idle)).is_err());
}

#[test]
fn pitfall_43_a_sync_behind_a_simple_copy_that_took_no_rows_may_be_answered() {
    for answers in [&b"ZTDCZ"[..], b"TDCZ"] {
        let mut replies = PendingReplies::new();
        send(&mut replies, &[Query, Sync]);
        hear(&mut replies, b"G");
        assert!(failed(&mut replies).in_doubt, "a view takes no rows");
        hear(&mut replies, b"Z");
        send(&mut replies, &[Query]);
        for (at, tag) in answers.iter().enumerate() {
            assert!(!replies.can_release_server(), "{at}");
            hear(&mut replies, &[*tag]);
        }
        assert!(replies.can_release_server());
    }
}

#[test]
fn pitfall_43_an_end_of_rows_without_a_copy_is_ignored() {
    let mut replies = PendingReplies::new();
    assert_eq!(replies.on_copy_end_sent(), SendAction::Drop);
    send(&mut replies, &[Query]);
    assert_eq!(replies.on_copy_end_sent(), SendAction::Forward);
    replies.on_reply(b'E', None).unwrap();
    ready(&mut replies, TxStatus::Idle);
    assert!(replies.can_release_server());
}

#[test]
fn pitfall_45_a_function_call_ends_with_ready() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[FunctionCall]);
    hear(&mut replies, b"V");
    assert!(!replies.can_release_server());
    hear(&mut replies, b"Z");
    assert!(replies.can_release_server());
}

#[test]
fn a_lost_server_is_one_error_for_each_group_that_waits() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Parse, Bind, Execute, Sync, Query, Bind]);
    let told = replies.abandon_all();
    let (error, ready) = (SubstituteReply::Error, SubstituteReply::Ready);
    assert_eq!(told, [error, ready, error, ready, error]);
    assert_eq!(replies.on_sent(Execute, Requester::Local), SendAction::Drop);
    assert_eq!(replies.on_sent(Sync, Requester::Local), SendAction::Answer);
    assert!(replies.can_release_server());
}

#[test]
fn a_sync_that_would_have_committed_is_never_answered_as_if_it_had() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute, Sync]);
    hear(&mut replies, b"2C");
    assert_eq!(replies.abandon_all(), [SubstituteReply::Error, SubstituteReply::Ready]);
}

#[test]
fn an_error_that_was_told_is_not_told_twice() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute, Sync]);
    replies.on_reply(b'E', None).unwrap();
    assert_eq!(replies.abandon_all(), [SubstituteReply::Ready]);
    send(&mut replies, &[Bind]);
    replies.on_reply(b'E', None).unwrap();
    assert_eq!(replies.abandon_all(), []);
}

#[test]
fn a_group_that_is_open_with_all_answered_hears_nothing_unasked() {
    let mut replies = PendingReplies::new();
    send(&mut replies, &[Bind, Execute]);
    hear(&mut replies, b"2C");
    assert!(replies.is_idle_in_group());
    assert_eq!(
        replies.abandon_all(),
        [],
        "no driver takes an error that answers nothing"
    );
    assert!(replies.is_idle_in_group() && !replies.can_release_server());
}

fn any_step() -> impl Strategy<Value = RequestKind> {
    proptest::sample::select(vec![
        Parse,
        Bind,
        DescribeStatement,
        Execute,
        Close,
        Sync,
        Query,
        FunctionCall,
        CopyEnd,
    ])
}

/// A model server that answers as the manual says, with errors where `fails` has them.
fn serve(steps: &[RequestKind], fails: &[bool]) -> Vec<u8> {
    let (mut out, mut skipping) = (Vec::new(), false);
    for (step, fails) in steps.iter().zip(fails) {
        match (step, fails) {
            (Sync, _) => {
                skipping = false;
                out.extend(b"Z");
            }
            _ if skipping => (),
            (CopyEnd, _) => (),
            (Query | FunctionCall, true) => out.extend(b"EZ"),
            (_, true) => {
                skipping = true;
                out.extend(b"E");
            }
            (Query, _) => out.extend(b"TDCZ"),
            (FunctionCall, _) => out.extend(b"VZ"),
            (Parse, _) => out.extend(b"1"),
            (Bind, _) => out.extend(b"2"),
            (Close, _) => out.extend(b"3"),
            (DescribeStatement, _) => out.extend(b"tT"),
            (_, _) => out.extend(b"DC"),
        }
    }
    out
}

proptest! {
    /// In any pipeline, each reply matches its step, and none is outstanding at the end.
    #[test]
    fn pitfall_16_every_pipeline_comes_out_even(
        steps in proptest::collection::vec((any_step(), proptest::bool::weighted(0.2)), 0..30),
    ) {
        let (mut steps, mut fails): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        steps.push(Sync);
        fails.push(false);
        let mut replies = PendingReplies::new();
        for step in &steps {
            let sent = match step {
                CopyEnd => replies.on_copy_end_sent(),
                step => replies.on_sent(*step, Requester::Clients),
            };
            prop_assert!(*step == CopyEnd || sent == SendAction::Forward);
        }
        for tag in serve(&steps, &fails) {
            prop_assert!(!replies.can_release_server(), "a reply is still to come");
            prop_assert!(replies.on_reply(tag, Some(TxStatus::Idle)).unwrap().forward);
        }
        prop_assert!(replies.can_release_server());
        prop_assert_eq!(replies.pending_ready_count(), 0);
    }

    /// Any message of a hostile server is accepted or refused. After a lost server, every group is
    /// answered.
    #[test]
    fn pitfall_38_any_reply_is_owed_or_unasked(
        steps in proptest::collection::vec(any_step(), 0..20),
        tags in proptest::collection::vec(
            proptest::sample::select(&b"ZZE123CITDdcGHWtnsVNSAx"[..]), 0..40),
    ) {
        let mut replies = PendingReplies::new();
        for step in &steps {
            replies.on_sent(*step, Requester::Clients);
        }
        for tag in tags {
            if replies.on_reply(tag, Some(TxStatus::Idle)).is_err() {
                break;
            }
        }
        let owed = replies.pending_ready_count();
        let told = replies.abandon_all();
        let readies = told.iter().filter(|told| **told == SubstituteReply::Ready).count();
        prop_assert_eq!(readies, owed);
        prop_assert_eq!(replies.pending_ready_count(), 0);
    }

    #[test]
    fn what_only_passes_is_what_an_answer_would_have_made_of_it(
        steps in proptest::collection::vec((any_step(), 0..3usize), 0..20),
        tags in proptest::collection::vec(
            proptest::sample::select(&b"ZZE123CITDdcGHWtnsVNSAx"[..]), 0..40),
    ) {
        let mut replies = PendingReplies::new();
        for (step, whose) in steps {
            replies.on_sent(step, [Requester::Clients, Requester::Ours, Requester::Local][whose]);
        }
        for tag in tags {
            let mut other = replies.clone();
            let status = (tag == b'Z').then_some(TxStatus::Idle);
            let passing = replies.on_passthrough(tag);
            let Ok(reply) = other.on_reply(tag, status) else {
                prop_assert_eq!(passing, None);
                break;
            };
            if let Some(forward) = passing {
                let bare = ReplyAction { forward, done: reply.done, ..ReplyAction::default() };
                prop_assert_eq!(&reply, &bare);
                let is_quiet = matches!(
                    reply.done,
                    None | Some(RequestKind::Bind | RequestKind::DescribeStatement | RequestKind::DescribePortal)
                );
                prop_assert!(is_quiet);
                prop_assert_eq!(format!("{replies:?}"), format!("{other:?}"));
            }
            replies = other;
        }
    }
}
