/*
 * Guards the servers that pg_upgrade starts (STRATA_UPGRADE=1). pg_upgrade restores a project's schema as a superuser,
 * and that evaluates the project's expressions: constant calls in constraints and generated columns, and the checks of
 * domains. A superuser can reach the files of every project, so:
 *
 * - A function that is not built in runs as pg_read_all_data, and cannot run utility statements.
 * - A built-in function that is not granted to PUBLIC, such as lo_export, does not run.
 * - Only the client can call set_config. A changed setting could change the meaning of the client's next statement.
 *
 * The hooks of owner.c are loaded too. They skip event triggers, and let an owner of the project own one.
 *
 * This file also supplies the column versions that an older pg_dump omits (orchestration/upgrade/column-versions.ts).
 */
#define _GNU_SOURCE
#include <stdio.h>
#include <string.h>

#include "../server.h"
#include "privileges.h"

static fmgr_hook_type next_call;
static ProcessUtility_hook_type next_utility;
static int depth, outer_security;
static Oid outer_user;

static bool is_user_defined(Oid function) { return function >= FirstNormalObjectId; }

static void on_call(int event, void *function, uintptr_t *argument)
{
	next_call(event, function, argument);
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	if (event == FHET_START) {
		if (depth++ == 0) {
			outer_user = user;
			outer_security = security;
		}
		SetUserIdAndSecContext(ROLE_PG_READ_ALL_DATA,
		                       security | SECURITY_LOCAL_USERID_CHANGE | SECURITY_RESTRICTED_OPERATION);
	} else if (--depth == 0 && user == ROLE_PG_READ_ALL_DATA) {
		/*
		 * Switch back to the role that called the function. If the function is SECURITY DEFINER, Postgres has already
		 * switched back.
		 */
		SetUserIdAndSecContext(outer_user, outer_security);
	}
}

static bool query_starts_with(const char *text)
{
	return debug_query_string != NULL && strncmp(debug_query_string, text, strlen(text)) == 0;
}

static bool may_execute(Oid function)
{
	if (function == F_SET_CONFIG)
		return query_starts_with("SELECT pg_catalog.set_config(") || query_starts_with("SELECT set_config(");
	/* Allow pg_show_replication_origin_status, which pg_dump calls when it dumps subscriptions. */
	if (is_user_defined(function) || function == F_PG_SHOW_REPLICATION_ORIGIN_STATUS)
		return true;
	if (object_aclcheck != NULL)
		return object_aclcheck(ProcedureRelationId, function, ROLE_PG_READ_ALL_DATA, ACL_EXECUTE) == ACLCHECK_OK;
	return pg_proc_aclcheck(function, ROLE_PG_READ_ALL_DATA, ACL_EXECUTE) == ACLCHECK_OK;
}

static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	(void)catalog;
	(void)part;
	(void)argument;
	if (access != OAT_FUNCTION_EXECUTE || may_execute(object))
		return;
	const char *name = get_func_name(object);
	errstart(ERROR, NULL);
	errcode(ERRCODE_INSUFFICIENT_PRIVILEGE);
	errmsg("permission denied for function %s during a major upgrade", name);
	errfinish(__FILE__, __LINE__, __func__);
}

/*
 * Looks up a relation in the file `column-versions-<database OID>`, which Strata writes before it runs pg_upgrade (see
 * orchestration/upgrade/column-versions.ts). Returns the text that follows the relation's OID, or NULL if the relation
 * is not listed.
 */
static const char *column_versions_of(Oid relation)
{
	static char *lines;
	if (lines == NULL) {
		FILE *file = fopen(psprintf("../column-versions-%u", MyDatabaseId), "r");
		if (file == NULL)
			return NULL;
		size_t size = 0;
		if (getdelim(&lines, &size, '\0', file) < 0 && lines != NULL)
			lines[0] = '\0';
		fclose(file);
	}
	const char *start = psprintf("\n%u\t", relation);
	const char *line =
	    lines == NULL || strncmp(lines, start + 1, strlen(start + 1)) == 0 ? lines : strstr(lines, start);
	return line == NULL ? NULL : strchr(line, '\t') + 1;
}

static void supply_column_versions(void)
{
	if (&binary_upgrade_next_attribute_versions == NULL || binary_upgrade_next_attribute_versions != NULL ||
	    binary_upgrade_next_heap_pg_class_oid == 0)
		return;
	const char *versions = column_versions_of(binary_upgrade_next_heap_pg_class_oid);
	if (versions == NULL)
		return;
	SPI_connect();
	SPI_execute(psprintf("SELECT pg_catalog.binary_upgrade_set_next_attribute_versions('%.*s')",
	                     (int)strcspn(versions, "\n"), versions),
	            false, 0);
	SPI_finish();
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	if (depth > 0)
		raise_error(ERROR, ERRCODE_INSUFFICIENT_PRIVILEGE,
		            "a function cannot run a utility statement during a major upgrade");
	if (context == PROCESS_UTILITY_TOPLEVEL)
		supply_column_versions();
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
}

void upgrade_load(void)
{
	if (getenv("STRATA_UPGRADE") == NULL)
		return;
	owner_load();
	next_utility = hook_utility(on_utility);
	next_call = fmgr_hook;
	fmgr_hook = on_call;
	needs_fmgr_hook = is_user_defined;
	object_access_hook = on_access;
}
