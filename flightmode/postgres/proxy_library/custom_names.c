/* Makes a custom setting such as app.tenant exist only for the clients that have used its name.
 *
 * PostgreSQL keeps a placeholder for each such name until the session ends, and shows it as '' instead of NULL. So the
 * names that a client has used are reported as its setting flightmode.names, and the proxy takes that to each server.
 * Any other placeholder is foreign. It is removed only when a statement is about to read a setting, because most
 * requests set it first, and before version 16 each new placeholder makes the server sort all settings. */
#include "flightmode.h"
#include "utils/formatting.h"
#include "utils/memutils.h"

#define ASSIGN_HOOK(setting) (TYPED(setting, string)->assign_hook)

static char *unused_value;
static StringInfoData names;
static bool has_changed = true; /* since the names were last listed */
static bool may_remove; /* A foreign placeholder may be without a value. */

#if PG_VERSION_NUM >= 160000
typedef struct {
	const char *name;
	struct config_generic *setting;
} SettingEntry; /* as in guc.c */

static HTAB *all_settings;
#define count_settings() hash_get_num_entries(all_settings)

/* The server does not export its table. Each hash table has a memory context, whose identifier lies at a fixed distance
 * from the table. A table of our own shows that distance. */
static void find_all_settings(void) {
	const char *name = NAMES;
	HTAB *sample = hash_create(name, 1, &(HASHCTL) {.keysize = sizeof(Oid), .entrysize = sizeof(Oid)}, HASH_ELEM | HASH_BLOBS);
	ptrdiff_t distance = GetMemoryChunkContext(sample)->ident - (char *) sample;
	hash_destroy(sample);
	for (MemoryContext at = GetMemoryChunkContext(find_setting(name))->firstchild; at; at = at->nextchild)
		if (at->ident && strcmp(at->ident, "GUC hash table") == 0)
			all_settings = (HTAB *) (at->ident - distance);
	SettingEntry *entry = all_settings ? hash_search(all_settings, &name, HASH_FIND, NULL) : NULL;
	if (!entry || entry->setting != find_setting(name))
		elog(ERROR, "could not find the server's table of settings");
}

static void free_placeholder(void *setting) {
	guc_free((char *) ((struct config_generic *) setting)->name);
	guc_free(setting);
}

static void remove_placeholder(struct config_generic *setting) {
	MemoryContextCallback *at_end = MemoryContextAlloc(TopTransactionContext, sizeof *at_end);
	*at_end = (MemoryContextCallback) {.func = free_placeholder, .arg = setting};
	hash_search(all_settings, &setting->name, HASH_REMOVE, NULL);
	MemoryContextRegisterResetCallback(TopTransactionContext, at_end); /* An open pg_show_all_settings() still points to it. */
}
#else
#define count_settings() GetNumConfigOptions()
#define MOST_GAPS 500

/* The server's sorted array can't shrink, so a setting that never changes gets one more slot. Each such slot slows the
 * session a little, until the proxy replaces it. */
static void remove_placeholder(struct config_generic *setting) {
	static int gaps;
	struct config_generic **at = find_setting_slot(setting->name), **filler = find_setting_slot(NAMES);
	for (int step = filler < at ? -1 : 1; at != filler; at += step)
		at[0] = at[step];
	free((char *) setting->name);
	free(setting);
	is_spoiled |= ++gaps > MOST_GAPS;
	must_look |= is_spoiled;
}
#endif

/* A placeholder with a default, as from ALTER ROLE, exists in a new session too. */
static bool is_from_client(struct config_generic *setting) {
	return (setting->flags & GUC_CUSTOM_PLACEHOLDER) && setting->reset_source == PGC_S_DEFAULT;
}

static List *list_placeholders(void) {
	List *placeholders = NIL;
#if PG_VERSION_NUM >= 160000
	HASH_SEQ_STATUS scan;
	hash_seq_init(&scan, all_settings);
	for (SettingEntry *entry; (entry = hash_seq_search(&scan));)
		if (is_from_client(entry->setting))
			placeholders = lappend(placeholders, entry->setting);
#else
	for (struct config_generic **at = get_guc_variables(), **end = at + count_settings(); at < end; at++)
		if (is_from_client(*at))
			placeholders = lappend(placeholders, *at);
#endif
	return placeholders;
}

/* Only a foreign placeholder has this hook. It gets no name, but the server has just saved that setting's old value. */
static void on_foreign_assignment(const char *value, void *extra) {
	ListCell *cell;
	if (is_own_set)
		return;
	foreach (cell, list_placeholders())
		if (((struct config_generic *) lfirst(cell))->stack)
			ASSIGN_HOOK(lfirst(cell)) = NULL;
	has_changed = true;
	must_look = true;
}

/* Runs after the proxy has set or reset a setting. That alone does not make its name the client's. */
void note_own_set(const char *name, bool is_new) {
	struct config_generic *setting = is_new ? find_setting(name) : NULL;
	if (setting && is_from_client(setting))
		ASSIGN_HOOK(setting) = on_foreign_assignment;
	may_remove = true;
}

/* Takes the names that the next client has used, with spaces between them. Returns false for any other setting. */
bool try_set_names(const char *setting_name, char *value) {
	ListCell *cell;
	if (strcmp(setting_name, NAMES) != 0)
		return false;
	foreach (cell, list_placeholders())
		ASSIGN_HOOK(lfirst(cell)) = on_foreign_assignment;
	for (char *name; (name = strsep(&value, " "));) {
		/* This only makes the placeholder. It fails quietly if an extension has reserved the prefix here. */
		if (!find_setting(name))
			set_config_option(name, NULL, PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SET, false, DEBUG5, false);
		struct config_generic *setting = find_setting(name);
		if (setting && is_from_client(setting))
			ASSIGN_HOOK(setting) = NULL;
	}
	has_changed = true;
	may_remove = true;
	return true;
}

/* Runs before a statement reads a setting by its name. */
void remove_foreign_placeholders(void) {
	ListCell *cell;
	if (!may_remove)
		return;
	foreach (cell, list_placeholders()) {
		struct config_generic *setting = lfirst(cell);
		if (ASSIGN_HOOK(setting) && setting->source == PGC_S_DEFAULT && !setting->stack)
			remove_placeholder(setting);
	}
	may_remove = false;
	has_changed = true;
}

static int compare_names(const ListCell *one, const ListCell *other) {
	return strcmp(lfirst(one), lfirst(other));
}

/* Returns the client's names. Their spelling and order are fixed, so the proxy sees that two clients have the same. */
const char *list_custom_names(void) {
	static long counted;
	List *used = NIL;
	ListCell *cell;
	if (!has_changed && counted == count_settings())
		return names.data;
	foreach (cell, list_placeholders()) {
		const char *name = ((struct config_generic *) lfirst(cell))->name;
		if (!ASSIGN_HOOK(lfirst(cell)))
			used = lappend(used, asc_tolower(name, strlen(name)));
	}
	list_sort(used, compare_names);
	resetStringInfo(&names);
	foreach (cell, used)
		appendStringInfo(&names, "%s%s", names.len ? " " : "", (char *) lfirst(cell));
	has_changed = false;
	counted = count_settings();
	return names.data;
}

void define_names(void) {
	MemoryContext before = MemoryContextSwitchTo(TopMemoryContext);
	initStringInfo(&names);
	MemoryContextSwitchTo(before);
	DefineCustomStringVariable(NAMES, "", NULL, &unused_value, "", PGC_INTERNAL, GUC_NO_SHOW_ALL, NULL, NULL, NULL);
#if PG_VERSION_NUM >= 160000
	find_all_settings();
#endif
}
