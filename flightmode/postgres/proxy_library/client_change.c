/* Forgets what an earlier client has left in the caches of a shared session. */
#include "flightmode.h"
#include "catalog/pg_sequence.h"
#include "commands/sequence.h"
#include "optimizer/planner.h"
#include "storage/lmgr.h"
#include "utils/inval.h"
#include "utils/plancache.h"

/* These three count since the client has changed. */
bool has_frozen_time; /* A function's plan may have a constant such as 'now'. */
bool reads_setting; /* current_setting() was called. */
static bool has_folded_call; /* The planner has replaced a call of a user's IMMUTABLE function by its result. */
static int planner_depth;
static planner_hook_type next_planner;
static bool knows_sequences, has_cached_sequence, reads_values, has_others_values, must_announce;
static bool has_stale_numbers; /* A setval() may have outdated the numbers in a sequence's CACHE. */

/* Forgets the values of currval(). That wastes the numbers in a sequence's CACHE, so then it waits for a reader. */
static void forget_sequence_values(void) {
	has_others_values = has_cached_sequence && !reads_values && !has_stale_numbers;
	has_stale_numbers = false;
	if (!has_others_values)
		ResetSequenceCaches();
}

#if PG_VERSION_NUM >= 190000
static PlannedStmt *on_planning(Query *query, const char *sql, int options, ParamListInfo params, ExplainState *explain) {
	planner_depth++;
	PlannedStmt *plan = next_planner(query, sql, options, params, explain);
#else
static PlannedStmt *on_planning(Query *query, const char *sql, int options, ParamListInfo params) {
	planner_depth++;
	PlannedStmt *plan = next_planner(query, sql, options, params);
#endif
	planner_depth--;
	return plan;
}

void note_immutable_call(void) {
	has_folded_call |= planner_depth > 0;
}

void on_new_client(void) {
	guard_rerun(0);
	/* A Bind checks the domains of its parameters before any other hook runs. */
	AcceptInvalidationMessages();
	forget_sequence_values();
	forget_replaced_functions();
	/* A function that is wrongly declared IMMUTABLE may have put the last client's tenant into a plan. */
	if (has_frozen_time || (has_folded_call && reads_setting))
		ResetPlanCache();
	has_frozen_time = false;
	has_folded_call = false;
	reads_setting = false;
	calls_set_config = false;
	planner_depth = 0; /* An error leaves it too high. */
}

static uint32 is_cached(HeapTuple row) {
	return ((Form_pg_sequence) GETSTRUCT(row))->seqcache > 1;
}

void find_cached_sequences(void) {
	if (!knows_sequences)
		has_cached_sequence = sum_rows(SequenceRelationId, InvalidOid, NULL, is_cached) > 0;
	knows_sequences = true;
}

static void on_sequence_change(Datum argument, int cache, uint32 hash) {
	knows_sequences = false;
	has_stale_numbers |= hash == 0;
}

void note_setval(void) {
	find_cached_sequences();
	must_announce |= has_cached_sequence;
}

/* setval() drops only this session's reserved numbers, and no rollback undoes it. The other sessions get the hash 0. */
static void announce_setval(XactEvent event, void *argument) {
	if (must_announce)
		SendSharedInvalidMessages(&(SharedInvalidationMessage) {.cat = {SHAREDINVALCATALOG_ID, MyDatabaseId, SequenceRelationId}}, 1);
	must_announce = false;
}

static uint32 is_in_use(HeapTuple row) {
	return CheckRelationOidLockedByMe(((Form_pg_sequence) GETSTRUCT(row))->seqrelid, RowExclusiveLock, false);
}

/* Runs before currval() or lastval(). PostgreSQL can't forget the values of others and keep the transaction's own. */
void on_value_read(void) {
	reads_values = true;
	if (!has_others_values)
		return;
	forget_sequence_values();
	if (sum_rows(SequenceRelationId, InvalidOid, NULL, is_in_use) > 0)
		ereport(ERROR, errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
			errmsg("currval() or lastval() could return another client's value, because a sequence of this database has a CACHE"),
			errhint("Run this transaction again. To prevent this, use RETURNING, or run ALTER SEQUENCE ... CACHE 1."));
}

void watch_clients(void) {
	next_planner = planner_hook ? planner_hook : standard_planner;
	planner_hook = on_planning;
	CacheRegisterSyscacheCallback(SEQRELID, on_sequence_change, 0);
	RegisterXactCallback(announce_setval, NULL);
}
