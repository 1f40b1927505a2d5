/* Writes a receipt before each commit, and lets no cancel end a commit's wait for the standby. */
#include "flightmode.h"
#include "port/pg_bswap.h"
#include "replication/syncrep.h"
#include "storage/ipc.h"
#include "tcop/pquery.h"
#include "utils/timeout.h"

#if PG_VERSION_NUM < 150000
#define GetFlushRecPtr(timeline) GetFlushRecPtr()
#endif
#if PG_VERSION_NUM >= 190000
#define StatementCancelHandler(signal) StatementCancelHandler(signal, &(pg_signal_info) {0})
#define log_min_messages log_min_messages[MyBackendType]
#endif

Receipt receipt;
static bool writes_receipts;
static bool owes_receipt, has_early_receipt;
static volatile sig_atomic_t is_committing, was_cancelled;
static XLogRecPtr early_receipt_end;

/* Timeouts arrive as SIGINT too. */
static void on_sigint(SIGNAL_ARGS) {
	was_cancelled = true;
	if (!is_committing)
		StatementCancelHandler(postgres_signal_arg);
}

void begin_commit(void) {
	was_cancelled = false;
	is_committing = true;
	CHECK_FOR_INTERRUPTS(); /* an earlier cancel still rolls back */
	QueryCancelPending = false;
}

/* Drops a cancel, which would report an error for a stored row. Only a procedure has more to cancel. */
static void end_commit(bool statement_goes_on) {
	was_cancelled &= is_committing;
	is_committing = false;
	if (was_cancelled && statement_goes_on)
		StatementCancelHandler(SIGINT);
	else if (was_cancelled) {
		get_timeout_indicator(STATEMENT_TIMEOUT, true);
		get_timeout_indicator(LOCK_TIMEOUT, true);
	}
	was_cancelled = false;
}

static XLogRecPtr write_next_receipt(void) {
	XLogRecPtr last_record = XactLastRecEnd;
	Receipt next = receipt;
	next.number++;
	XLogRecPtr end = write_noop(&next, sizeof next);
	XactLastRecEnd = last_record; /* or writes to unlogged tables would wait for the standby */
	return end;
}

/* Writes the transaction's receipt early, and waits until the standby has it. A foreign server commits before this one.
 * Without this receipt, a missing commit would look like a transaction without effects. */
void write_early_receipt(void) {
	if (!writes_receipts || RecoveryInProgress())
		return;
	if (!has_early_receipt) {
		receipt.effects = ACTED_OUTSIDE;
		early_receipt_end = write_next_receipt();
		has_early_receipt = true;
	}
	XLogFlush(early_receipt_end);
	was_cancelled = false;
	CHECK_FOR_INTERRUPTS();
	/* A cancel ends this wait. PostgreSQL then warns of a local commit, which is wrong here, and drops the cancel. */
	int client_level = client_min_messages, log_level = log_min_messages;
	client_min_messages = ERROR;
	log_min_messages = Max(log_level, ERROR);
	HOLD_INTERRUPTS();
	SyncRepWaitForLSN(early_receipt_end, false);
	RESUME_INTERRUPTS();
	client_min_messages = client_level;
	log_min_messages = log_level;
	if (was_cancelled)
		StatementCancelHandler(SIGINT);
	CHECK_FOR_INTERRUPTS();
}

static void on_transaction(XactEvent event, void *arg) {
	bool has_id = TransactionIdIsValid(GetTopTransactionIdIfAny());
	bool begins = event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE;
	/* An exiting backend drops its temporary tables. That commit is no client's. */
	if (proc_exit_inprogress)
		return;
	if (event == XACT_EVENT_PRE_COMMIT) {
		receipt.effects = close_effects();
		find_cached_sequences();
		owes_receipt = writes_receipts;
	}
	if (begins && owes_receipt && has_id && receipt.messages > 0)
		pq_flush();
	if (begins)
		begin_commit();
	/* A transaction that only notifies gets its ID during the commit, and its receipt after it. */
	if (owes_receipt && has_id && event != XACT_EVENT_ABORT) {
		write_next_receipt();
		receipt.number++;
		owes_receipt = false;
		has_early_receipt = false;
	}
	if (begins)
		return;
	/* The next transaction needs a number of its own, even if this one has only left an early receipt. */
	receipt.number += has_early_receipt;
	has_early_receipt = false;
	owes_receipt = false;
	end_commit(event == XACT_EVENT_COMMIT && ActivePortal != NULL);
}

/* Reports after each receipt, and after each megabyte of others' WAL, which keeps a search short.
 * No crash takes a flushed position back, so other sessions of this postmaster may use it too. */
void report_wal(void) {
	static uint64 number, position;
	if (!writes_receipts || RecoveryInProgress())
		return;
	XLogRecPtr flushed = GetFlushRecPtr(NULL);
	if (receipt.number == number && flushed < position + 1024 * 1024)
		return;
	number = receipt.number;
	position = flushed;
	uint64 both[] = {pg_hton64(number), pg_hton64(position)};
	char status[sizeof "flightmode.wal" + 33] = "flightmode.wal";
	hex_encode((char *) both, sizeof both, status + sizeof "flightmode.wal");
	pq_putmessage('S', status, sizeof status);
}

void watch_commits(void) {
	const char *receipts = GetConfigOption("flightmode.receipts", true, false);
	writes_receipts = receipts && strcmp(receipts, "on") == 0;
	if (!pg_strong_random(receipt.session, sizeof receipt.session))
		elog(ERROR, "flightmode_1 got no random bytes");
	pqsignal(SIGINT, on_sigint);
	RegisterXactCallback(on_transaction, NULL);
}
