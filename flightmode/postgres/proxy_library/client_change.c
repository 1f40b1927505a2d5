/* Makes a shared session act as if its current client had opened it. */
#include "flightmode.h"
#include "catalog/pg_sequence.h"
#include "commands/sequence.h"
#include "storage/lmgr.h"
#include "utils/inval.h"
#include "utils/timestamp.h"
#include "utils/varlena.h"

/* What RESET returned to before a client's startup value took its place. */
typedef struct {
	char *name, *value;
	GucSource source;
} ServerDefault;

static char *startup;
static MemoryContext replaced_memory;
static List *replaced;
static TimestampTz reloaded_at;
static bool is_own_set, knows_sequences, has_cached_sequence, reads_values, has_foreign_values;

/* Sets only what RESET returns to. PostgreSQL does that when the current value has a higher source. */
static void set_default(struct config_generic *setting, const char *value, GucContext rights, GucSource source) {
	GucSource before = setting->source;
	setting->source = PGC_S_SESSION;
	setting->reset_source = Min(setting->reset_source, source);
	PG_TRY();
		set_config_option(setting->name, value, rights, source, GUC_ACTION_SET, true, ERROR, false);
	PG_FINALLY();
		setting->source = before == PGC_S_CLIENT ? PGC_S_SESSION : before;
	PG_END_TRY();
}

static void restore_defaults(void) {
	bool missed_reload = replaced && reloaded_at != PgReloadTime;
	for (; replaced; replaced = list_delete_last(replaced)) {
		ServerDefault *old = llast(replaced);
		if (find_setting(old->name))
			set_default(find_setting(old->name), old->source == PGC_S_DEFAULT ? NULL : old->value, PGC_SUSET, old->source);
	}
	MemoryContextReset(replaced_memory);
	if (missed_reload)
		ProcessConfigFile(PGC_SIGHUP);
	reloaded_at = PgReloadTime;
}

/* Makes the client's startup values the defaults, with the rights of the login. An error restores the user. */
static void replace_defaults(void) {
	List *words;
	Oid user = GetUserId();
	SetUserIdAndSecContext(GetAuthenticatedUserId(), 0);
	restore_defaults();
	GucContext rights = superuser() ? PGC_SUSET : PGC_USERSET;
	MemoryContext before = MemoryContextSwitchTo(replaced_memory);
	SplitGUCList(pstrdup(startup), ',', &words);
	for (int i = 0; i + 1 < list_length(words); i += 2) {
		char *name = list_nth(words, i), *value = list_nth(words, i + 1);
		set_config_option(name, value, rights, PGC_S_SESSION, GUC_ACTION_SET, false, ERROR, false); /* checks, and creates the name */
		struct config_generic *setting = find_setting(name);
		if (!setting || setting->reset_source > PGC_S_CLIENT)
			continue;
		ServerDefault old = {name, pstrdup(GetConfigOptionResetString(name) ?: ""), setting->reset_source};
		replaced = lappend(replaced, memcpy(palloc(sizeof old), &old, sizeof old));
		int level = NewGUCNestLevel();
		if (strcmp(name, "datestyle") == 0) /* A part that the value omits comes from the current one. */
			set_config_option(name, NULL, rights, PGC_S_SESSION, GUC_ACTION_SAVE, true, ERROR, false);
		set_default(setting, value, rights, PGC_S_CLIENT);
		AtEOXact_GUC(true, level);
	}
	MemoryContextSwitchTo(before);
	SetUserIdAndSecContext(user, 0);
}

bool is_set_by_client(struct config_generic *setting) {
	for (int i = 0; setting->source == PGC_S_CLIENT && i < list_length(replaced); i++)
		if (pg_strcasecmp(((ServerDefault *) list_nth(replaced, i))->name, setting->name) == 0)
			return true;
	return setting->source == PGC_S_SESSION;
}

/* Runs `SET flightmode_set = 'NAME=VALUE'`, which pg_stat_statements must not count. A lone name is reset. */
bool apply_own_set(VariableSetStmt *set, QueryCompletion *done) {
	if (set->kind != VAR_SET_VALUE || strcmp(set->name, "flightmode_set") != 0 || !done)
		return false;
	char *value = ExtractSetVariableArgs(set), *name = strsep(&value, "=");
	InvokeFunctionExecuteHook(F_SET_CONFIG); /* It has the rights of set_config(), which other extensions can forbid. */
	is_own_set = true;
	PG_TRY();
		set_config_option(name, value, superuser() ? PGC_SUSET : PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SET, true, 0, false);
	PG_FINALLY();
		is_own_set = false;
	PG_END_TRY();
	if (strcmp(name, "flightmode.startup") == 0)
		replace_defaults();
	SetQueryCompletion(done, value ? CMDTAG_SET : CMDTAG_RESET, 0);
	return true;
}

/* Only the client may choose its startup values. A function would gain the rights of the login. */
static bool check_startup(char **value, void **extra, GucSource source) {
	return is_own_set || source == PGC_S_DEFAULT;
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
			errhint("Run this transaction again. To prevent this, use RETURNING, or run ALTER SEQUENCE ... CACHE 1."));
}

void watch_clients(void) {
	replaced_memory = AllocSetContextCreate(TopMemoryContext, "flightmode", ALLOCSET_SMALL_SIZES);
	DefineCustomStringVariable("flightmode.startup", "", NULL, &startup, "", PGC_USERSET, GUC_NO_SHOW_ALL | GUC_NO_RESET_ALL, check_startup, NULL, NULL);
	CacheRegisterSyscacheCallback(SEQRELID, on_sequence_change, 0);
}
