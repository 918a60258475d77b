/* Runs the shim's own SQL within a user's statement. */
#include "../server.h"
#include "privileges.h"

static char *copy_of_value(MemoryContextData *memory, int column)
{
	if (SPI_tuptable == NULL || SPI_processed == 0 || SPI_tuptable->tupdesc->natts < column)
		return NULL;
	const char *value = SPI_getvalue(*(void **)SPI_tuptable->vals, SPI_tuptable->tupdesc, column);
	return value == NULL ? NULL : MemoryContextStrdup(memory, value);
}

static struct two_values execute(const char *query, bool uses_active_snapshot)
{
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(user, security | WORK_OF_SHIM);
	MemoryContextData *memory = CurrentMemoryContext;
	SPI_connect();
	SPI_execute(query, uses_active_snapshot, 0);
	struct two_values values = {copy_of_value(memory, 1), copy_of_value(memory, 2)};
	SPI_finish();
	SetUserIdAndSecContext(user, security);
	return values;
}

struct two_values execute_as_shim(const char *query) { return execute(query, false); }

static void set_for_level(const char *name, const char *value)
{
	set_config_option_ext(name, value, PGC_USERSET, PGC_S_SESSION, GetUserId(), GUC_ACTION_SAVE, true, ERROR, false);
}

int use_catalog_path(void)
{
	int level = NewGUCNestLevel();
	set_for_level("search_path", "pg_catalog, pg_temp");
	return level;
}

static struct two_values execute_on_catalogs(const char *query, bool uses_active_snapshot)
{
	int level = use_catalog_path();
	set_for_level("jit", "off");
	struct two_values values = execute(query, uses_active_snapshot);
	AtEOXact_GUC(true, level);
	return values;
}

struct two_values query_catalogs(const char *query) { return execute_on_catalogs(query, false); }

struct two_values query_latest_catalogs(const char *query)
{
	CommandCounterIncrement();
	PushActiveSnapshot(GetLatestSnapshot());
	struct two_values values = execute_on_catalogs(query, true);
	PopActiveSnapshot();
	return values;
}
