/* Looks into the server's catalog and settings. */
#include "flightmode.h"

/* Sums a measure over rows. Without a measure, it tells whether there is one. */
uint32 sum_rows(Oid catalog, Oid index, ScanKey two_keys, uint32 (*measure) (HeapTuple)) {
	Relation table = table_open(catalog, AccessShareLock);
	SysScanDesc scan = systable_beginscan(table, index, OidIsValid(index), NULL, two_keys ? 2 : 0, two_keys);
	uint32 sum = 0;
	for (HeapTuple row; (measure || !sum) && (row = systable_getnext(scan));)
		sum += measure ? measure(row) : 1;
	systable_endscan(scan);
	table_close(table, AccessShareLock);
	return sum;
}

struct config_generic *find_setting(const char *name) {
#if PG_VERSION_NUM >= 160000
	return find_option(name, false, true, ERROR);
#else
	for (struct config_generic **at = get_guc_variables(), **end = at + GetNumConfigOptions(); at < end; at++)
		if (pg_strcasecmp((*at)->name, name) == 0)
			return *at;
	return NULL;
#endif
}
