/*
 * Keeps the code of extensions from running as a superuser. An extension's script runs as the superuser, who then owns
 * its objects. But a project owner controls what that code reads: its tables, its arguments and the search path.
 *
 * - A SECURITY DEFINER function of an extension runs as the extension's owner.
 * - Postgres switches to a table's owner for foreign key actions and for maintenance. If that is a superuser, an
 *   extension's function that is not written in C runs as the extension's owner, and a user's function as its own.
 * - A library's background worker that connects as a superuser becomes the database's owner, and cannot switch back.
 *   Only pg_cron's scheduler is exempt, because it runs no user code (owner.c).
 *
 * Nothing is stored, so this also covers databases that were imported.
 */
#include <string.h>

#include "../server.h"
#include "privileges.h"

#define KNOWN_COUNT 64

static needs_fmgr_hook_type next_needs_call;
static fmgr_hook_type next_call;
/* A cache of the superuser's functions that belong to no extension. The platform calls some of them for each row. */
static Oid platform_functions[KNOWN_COUNT];
/* Passes a call from `on_call` to `run_lowered`, which Postgres calls next. */
static struct {
	FmgrInfo *function;
	PGFunction code;
	Oid role;
} entered;

/* Returns a copy of the fixed-size columns of a catalog's row, or NULL. The OID must be the first column. */
static const void *row_of(Oid catalog, Oid object, void *copy, size_t size)
{
	void *table = table_open(catalog, AccessShareLock);
	void *row = get_catalog_object_by_oid(table, 1, object);
	table_close(table, AccessShareLock);
	if (row == NULL)
		return NULL;
	const char *header = *HeapTupleData_t_data(row);
	memcpy(copy, header + *HeapTupleHeaderData_t_hoff(header), size);
	pfree(row);
	return copy;
}

struct function_facts facts_of_function(Oid function)
{
	_Alignas(8) char copy[128];
	const void *row = row_of(ProcedureRelationId, function, copy, FormData_pg_proc_prosecdef_offset() + 1);
	if (row == NULL)
		return (struct function_facts){0};
	Oid language = *FormData_pg_proc_prolang(row);
	bool has_own_code = *FormData_pg_proc_prokind(row) != PROKIND_AGGREGATE;
	return (struct function_facts){.owner = *FormData_pg_proc_proowner(row),
	                               .is_definer = *FormData_pg_proc_prosecdef(row),
	                               .is_compiled =
	                                   has_own_code && (language == ClanguageId || language == INTERNALlanguageId)};
}

/* Returns the owner of an extension or a database, or 0. */
static Oid owner_of(Oid catalog, Oid object)
{
	_Alignas(8) char copy[128];
	const void *row = row_of(catalog, object, copy, FormData_pg_extension_extowner_offset() + sizeof(Oid));
	return row == NULL ? 0 : *FormData_pg_extension_extowner(row);
}

/* The owners' group is missing while a branch follows a source physically. */
static Oid fallback_role(void)
{
	Oid group = get_role_oid(OWNER_GROUP, true);
	return group != 0 ? group : ROLE_PG_READ_ALL_DATA;
}

/* Returns whether the current user is a superuser only because Postgres or the shim has switched to one. */
static bool is_raised(void)
{
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	return superuser() && ((security & SECURITY_RESTRICTED_OPERATION) != 0 || !superuser_arg(GetOuterUserId()));
}

/* Returns the function's extension, or 0. The platform adds its own functions to plpgsql, to keep them out of dumps. */
static Oid extension_of(Oid function)
{
	Oid extension = getExtensionOfObject(ProcedureRelationId, function);
	return extension == 0 || extension == get_extension_oid("plpgsql", true) ? 0 : extension;
}

/* Returns the role that must run the function instead of the current superuser, or 0. */
static Oid lower_role_for(Oid function, bool *is_definer)
{
	if (function < FirstNormalObjectId || !superuser() || platform_functions[function % KNOWN_COUNT] == function)
		return 0;
	struct function_facts facts = facts_of_function(function);
	*is_definer = facts.is_definer;
	/* After an import, a user can own a compiled function, and can mark it as free of effects. */
	bool is_exempt = facts.is_compiled && (!creating_extension || superuser_arg(facts.owner));
	if (facts.owner == 0 || (!facts.is_definer && (is_exempt || !is_raised())))
		return 0;
	if (!superuser_arg(facts.owner))
		return facts.owner;
	/* A script needs its privileges, and extension-script.c guards it. */
	if (creating_extension)
		return 0;
	Oid extension = extension_of(function);
	if (extension == 0) {
		platform_functions[function % KNOWN_COUNT] = function;
		return 0;
	}
	Oid owner = owner_of(ExtensionRelationId, extension);
	return owner != 0 && !superuser_arg(owner) ? owner : fallback_role();
}

/* Postgres asks this before it calls or inlines a function. It always calls the hook for a SECURITY DEFINER one. */
static bool needs_call(Oid function)
{
	if (next_needs_call != NULL && next_needs_call(function))
		return true;
	if (function < FirstNormalObjectId)
		return false;
	/*
	 * From Postgres 18 on, an AFTER trigger runs as the role that caused its event. One lookup of its function can
	 * serve both a user's event and that of a foreign key action.
	 */
	if (server_major() >= 18 && get_func_rettype(function) == TRIGGEROID && extension_of(function) != 0)
		return true;
	bool is_definer;
	return is_user_code_in_script(function) || (is_raised() && lower_role_for(function, &is_definer) != 0);
}

/* After an error, the abort of the transaction or subtransaction restores the user. */
static Datum run_lowered(void *call)
{
	PGFunction code = entered.function->fn_addr = entered.code;
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	if (superuser())
		SetUserIdAndSecContext(entered.role, security | SECURITY_LOCAL_USERID_CHANGE);
	Datum result = code(call);
	SetUserIdAndSecContext(user, security);
	return result;
}

static void on_call(int event, void *called, Datum *argument)
{
	FmgrInfo *function = called;
	bool is_definer = false;
	Oid role = event == FHET_START ? lower_role_for(function->fn_oid, &is_definer) : 0;
	if (role != 0 && is_definer) {
		/* Postgres has just switched to the function's owner, and switches back afterwards. */
		Oid user;
		int security;
		GetUserIdAndSecContext(&user, &security);
		SetUserIdAndSecContext(role, security);
	}
	if (next_call != NULL)
		next_call(event, called, argument);
	if (role == 0 || is_definer)
		return;
	if (function->fn_addr == run_lowered)
		raise_error(ERROR, ERRCODE_INTERNAL_ERROR, "an earlier call of this function was interrupted");
	entered.function = function;
	entered.code = function->fn_addr;
	entered.role = role;
	function->fn_addr = run_lowered;
}

/* A worker's first transaction is the one that connects it. A commit, unlike an abort, keeps the new user. */
static void on_transaction(int event, void *argument)
{
	(void)argument;
	static bool is_checked;
	if (is_checked || event != XACT_EVENT_PRE_COMMIT)
		return;
	is_checked = true;
	const char *library = MyBgworkerEntry == NULL ? "postgres" : (char *)MyBgworkerEntry + WORKER_LIBRARY_OFFSET;
	if (strcmp(library, "postgres") == 0 || strcmp(library, "pg_cron") == 0 || !superuser_arg(GetSessionUserId()))
		return;
	if (SetAuthenticatedUserId == NULL)
		raise_error(FATAL, ERRCODE_INSUFFICIENT_PRIVILEGE,
		            psprintf("a worker of %s cannot run as a superuser: configure another role for it, or use a newer "
		                     "minor release of Postgres",
		                     library));
	Oid role = MyDatabaseId == 0 ? 0 : owner_of(DatabaseRelationId, MyDatabaseId);
	if (role == 0 || !is_project_owner(role))
		role = fallback_role();
	/* With this source, RESET returns to the new role. */
	set_config_option_ext("session_authorization", GetUserNameFromId(role, false), PGC_SUSET, PGC_S_OVERRIDE,
	                      BOOTSTRAP_SUPERUSERID, GUC_ACTION_SET, true, FATAL, false);
	SetAuthenticatedUserId(role, false);
}

void extension_code_install(void)
{
	next_needs_call = needs_fmgr_hook;
	needs_fmgr_hook = needs_call;
	next_call = fmgr_hook;
	fmgr_hook = on_call;
	RegisterXactCallback(on_transaction, NULL);
}
