/* Makes a shared session act as if its current client had opened it. */
#include "flightmode.h"
#include "catalog/pg_sequence.h"
#include "commands/sequence.h"
#include "storage/lmgr.h"
#include "utils/inval.h"
#include "utils/varlena.h"

static char *startup;
static MemoryContext words_memory;
static List *words; /* the names and values of the client's startup packet, in turns */
static bool is_own_set, knows_sequences, has_cached_sequence, reads_values, has_foreign_values;

/* Has the rights of set_config(), and other extensions can forbid it in the same way. */
static void set_value(const char *name, const char *value, bool is_local) {
	InvokeFunctionExecuteHook(F_SET_CONFIG);
	set_config_option(name, value, superuser() ? PGC_SUSET : PGC_USERSET, PGC_S_SESSION,
		is_local ? GUC_ACTION_LOCAL : GUC_ACTION_SET, true, 0, false);
}

/* Runs `SET flightmode_set = 'NAME=VALUE'`, which pg_stat_statements must not count. A lone name is reset. */
bool apply_own_set(VariableSetStmt *set, QueryCompletion *done) {
	if (set->kind != VAR_SET_VALUE || strcmp(set->name, "flightmode_set") != 0 || !done)
		return false;
	char *value = ExtractSetVariableArgs(set), *name = strsep(&value, "=");
	is_own_set = true;
	PG_TRY();
		set_value(name, value, false);
	PG_FINALLY();
		is_own_set = false;
	PG_END_TRY();
	if (strcmp(name, "flightmode.startup") == 0) { /* A copy, because any function can reset that setting. */
		MemoryContext before = MemoryContextSwitchTo(words_memory);
		words = NIL;
		MemoryContextReset(words_memory);
		SplitGUCList(pstrdup(startup), ',', &words);
		MemoryContextSwitchTo(before);
	}
	may_have_reset = false; /* The next client must not get the startup values of the last. */
	SetQueryCompletion(done, value ? CMDTAG_SET : CMDTAG_RESET, 0);
	return true;
}

/* Only the client may choose its startup values. A function would gain the rights of the login. */
static bool check_startup(char **value, void **extra, GucSource source) {
	return is_own_set || source == PGC_S_DEFAULT;
}

/* Gives each setting that was reset its startup value, with the rights of the login. */
void restore_startup(void) {
	Oid user;
	int restrictions;
	GetUserIdAndSecContext(&user, &restrictions);
	SetUserIdAndSecContext(GetAuthenticatedUserId(), restrictions);
	for (int i = 0; i + 1 < list_length(words); i += 2) {
		struct config_generic *setting = find_setting(list_nth(words, i));
		if (setting && setting->source != PGC_S_SESSION)
			set_value(list_nth(words, i), list_nth(words, i + 1), setting->stack && setting->stack->state != GUC_SET);
	}
	SetUserIdAndSecContext(restrictions ? user : GetOuterUserId(), restrictions);
}

/* Forgets the values of currval(). That wastes the numbers in a sequence's CACHE, so then it waits for a reader. */
void on_new_client(void) {
	has_foreign_values = has_cached_sequence && !reads_values;
	if (!has_foreign_values)
		ResetSequenceCaches();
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
}

static uint32 is_in_use(HeapTuple row) {
	return CheckRelationOidLockedByMe(((Form_pg_sequence) GETSTRUCT(row))->seqrelid, RowExclusiveLock, false);
}

/* Runs before currval() or lastval(). PostgreSQL can't forget the values of others and keep the transaction's own. */
void on_value_read(void) {
	reads_values = true;
	if (!has_foreign_values)
		return;
	on_new_client();
	if (sum_rows(SequenceRelationId, InvalidOid, NULL, is_in_use) > 0)
		ereport(ERROR, errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
			errmsg("currval() or lastval() could return another client's value, because a sequence of this database has a CACHE"),
			errhint("It is safe to retry. To prevent this, use RETURNING, or run ALTER SEQUENCE ... CACHE 1."));
}

void watch_clients(void) {
	words_memory = AllocSetContextCreate(TopMemoryContext, "flightmode", ALLOCSET_SMALL_SIZES);
	DefineCustomStringVariable("flightmode.startup", "", NULL, &startup, "", PGC_USERSET, GUC_NO_SHOW_ALL | GUC_NO_RESET_ALL, check_startup, NULL, NULL);
	CacheRegisterSyscacheCallback(SEQRELID, on_sequence_change, 0);
}
