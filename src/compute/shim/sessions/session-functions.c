/*
 * The compiled functions of a pooled backend. PL/pgSQL resolves the types of variables once, under the search path of
 * the first call, so a client with another search path needs them compiled again.
 *
 * Postgres has no function for this. It compiles a function again if the xmin that it has stored differs from that of
 * the pg_proc row, so the shim clears the stored one.
 */
#include "session.h"

#define ARGUMENTS_MAX 100 /* FUNC_MAX_ARGS */

/* 15 to 17: plpgsql_HashEnt (pl_comp.c), and the beginning of PLpgSQL_function (plpgsql.h). */
struct plpgsql_entry {
	Oid key[4 + ARGUMENTS_MAX];
	struct {
		const char *signature;
		Oid id;
		uint32_t xmin, others[4];
		const void *entry;
	} *function;
};

/* From 18 on: CachedFunctionHashEntry (utils/cache/funccache.c), and the beginning of CachedFunction. */
struct cached_entry {
	Oid key[10 + ARGUMENTS_MAX];
	struct {
		const void *entry;
		uint32_t xmin;
	} *function;
};

void functions_discard(void)
{
	static void *table;
	static bool is_of_plpgsql;
	if (table == NULL) {
		is_of_plpgsql = server_major() < 18;
		table = find_table(is_of_plpgsql ? "PLpgSQL function hash" : "Cached function hash");
	}
	if (table == NULL)
		return;
	struct hash_scan scan;
	hash_seq_init(&scan, table);
	for (void *entry; (entry = hash_seq_search(&scan)) != NULL;) {
		const struct plpgsql_entry *plpgsql = entry;
		const struct cached_entry *cached = entry;
		if (is_of_plpgsql && plpgsql->function->entry == entry)
			plpgsql->function->xmin = 0;
		else if (!is_of_plpgsql && cached->function->entry == entry)
			cached->function->xmin = 0;
	}
}
