/*
 * Lets a copy of a database have the extension pg_cron without running its jobs. pg_cron can normally be created only
 * where its scheduler runs: the library refuses to load unless it is preloaded, and the script checks
 * `cron.database_name`. The shim lifts both conditions for a session that restores a schema. Like Postgres, it
 * recognizes such a session by `check_function_bodies = off`.
 *
 * A job that is scheduled in such a copy belongs to the copy's database, so that it can run there later.
 *
 * Only the session is affected. The scheduler, if there is one, stays in its own database.
 */
#include <setjmp.h>
#include <string.h>

#include "../server.h"
#include "privileges.h"

/*
 * Loads the library as pg_upgrade does, in which case it initializes nothing. An error is left for the statement to
 * report, which knows better whether the extension exists.
 */
static void load_without_scheduler(void)
{
	sigjmp_buf handler, *outer_handler = PG_exception_stack;
	ErrorContextCallback *context = error_context_stack;
	void *memory = CurrentMemoryContext;
	bool is_upgrade = IsBinaryUpgrade;
	if (sigsetjmp(handler, 0) == 0) {
		PG_exception_stack = &handler;
		IsBinaryUpgrade = true;
		load_external_function("$libdir/pg_cron", "_PG_init", false, NULL);
	} else {
		CurrentMemoryContext = memory;
		FlushErrorState();
	}
	IsBinaryUpgrade = is_upgrade;
	PG_exception_stack = outer_handler;
	error_context_stack = context;
}

int scheduler_prepare(const char *extension)
{
	if (extension == NULL || strcmp(extension, "pg_cron") != 0 ||
	    strcmp(GetConfigOption("check_function_bodies", false, false), "off") != 0)
		return 0;
	load_without_scheduler();
	int level = NewGUCNestLevel();
	set_config_option_ext("cron.database_name", get_database_name(MyDatabaseId), PGC_POSTMASTER, PGC_S_SESSION,
	                      BOOTSTRAP_SUPERUSERID, GUC_ACTION_SAVE, true, ERROR, false);
	return level;
}

/* Frees `name`, which is NULL for an object that has been dropped. */
static bool is_named(char *name, const char *expected)
{
	if (name == NULL)
		return false;
	bool is_equal = strcmp(name, expected) == 0;
	pfree(name);
	return is_equal;
}

/*
 * cron.schedule gives a job the database in `cron.database_name`, which it takes for the current one. On a branch that
 * runs no jobs, the setting names "postgres" instead, so it is corrected until the transaction ends.
 */
void scheduler_before_call(Oid function)
{
	if (function < FirstNormalObjectId || IsInParallelMode() || !is_named(get_func_name(function), "schedule") ||
	    !is_named(get_namespace_name(get_func_namespace(function)), "cron"))
		return;
	set_config_option_ext("cron.database_name", get_database_name(MyDatabaseId), PGC_POSTMASTER, PGC_S_SESSION,
	                      BOOTSTRAP_SUPERUSERID, GUC_ACTION_LOCAL, true, ERROR, false);
}
