/*
 * The compiled functions of a pooled backend. PL/pgSQL resolves the types of variables once, under the search path of
 * the first call, so a client with another search path needs them compiled again.
 *
 * Postgres has no function for this. It compiles a function again if the xmin that it has stored differs from that of
 * the pg_proc row, so the shim clears the stored one.
 */
#include "session.h"

void functions_discard(void)
{
	static void *table;
	static bool is_of_plpgsql;
	if (table == NULL) {
		is_of_plpgsql = server_major() < 18;
		table = find_table(is_of_plpgsql ? PLPGSQL_FUNCTION_TABLE : CACHED_FUNCTION_TABLE);
	}
	if (table == NULL)
		return;
	HASH_SEQ_STATUS scan;
	hash_seq_init(&scan, table);
	for (void *entry; (entry = hash_seq_search(&scan)) != NULL;) {
		if (is_of_plpgsql) {
			PLpgSQL_function *function = *plpgsql_HashEnt_function(entry);
			if (*PLpgSQL_function_fn_hashkey(function) == entry)
				function->fn_xmin = 0;
		} else {
			CachedFunction *function = *CachedFunctionHashEntry_function(entry);
			if (function->fn_hashkey == entry)
				function->fn_xmin = 0;
		}
	}
}
