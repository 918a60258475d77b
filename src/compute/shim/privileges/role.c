/*
 * Lets a session of the platform's superuser drop its privileges safely. Reading or writing users' tables runs user
 * code: functions in constraints, defaults and indexes. After a plain SET ROLE, such code could regain superuser
 * privileges, for example through set_config(). A session that compares or merges branches therefore sends KEEP, which
 * blocks all role changes until it sends FREE (merge/core/user-privileges.ts).
 *
 * The locked role has the privileges of many users. To prevent privilege escalation through code attached to a table,
 * functions may only read and write rows while the role is locked. They cannot create objects or grant privileges. The
 * client's own statements can, and so can the scripts of extensions that those statements create.
 *
 * Schema changes are applied by a role that has the privileges of all users. KEEP_ALONE lets that role run only
 * built-in immutable functions, because any other function may be user code, or may read data that its user is not
 * allowed to read. After such an error, the session retries the statement as the owner of the affected object.
 *
 * The commands are recognized only as top-level statements of the client, which code inside the session cannot send.
 * The end of the transaction also unlocks the role, after the last user code has run: deferred triggers and held
 * cursors. A prepared transaction belongs to the superuser, so that no other role can finish it.
 */
#include <string.h>

#include "../server.h"
#include "privileges.h"

#define KEEP "LOAD 'strata: keep role'"
#define KEEP_ALONE "LOAD 'strata: keep role, without functions'"
#define FREE "LOAD 'strata: free role'"
#define SHOWN_BYTES 200

static ProcessUtility_hook_type next;
static object_access_hook_type next_access;
static bool is_kept;
/* The role that may run only built-in immutable functions, or 0 if no role is restricted. */
static Oid role_without_functions;

static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	if (next_access != NULL)
		next_access(access, catalog, object, part, argument);
	if (access != OAT_FUNCTION_EXECUTE || creating_extension ||
	    (object < FirstNormalObjectId && func_volatile(object) == PROVOLATILE_IMMUTABLE))
		return;
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	if (user == role_without_functions && (security & WORK_OF_SHIM) == 0 && errstart(ERROR, NULL)) {
		errcode(ERRCODE_E_R_E_PROHIBITED_SQL_STATEMENT_ATTEMPTED);
		errmsg("%s() would run with the privileges of all roles: apply this change to this branch manually first",
		       get_func_name(object));
		errfinish(__FILE__, __LINE__, __func__);
	}
}

/*
 * Restricts which functions `role` is allowed to run. Passing 0 lifts the restriction. The object access hook that
 * enforces it is installed only meanwhile, because any such hook makes Postgres recompute the search path on every use.
 */
static void keep_functions_from(Oid role)
{
	if (role != 0 && role_without_functions == 0) {
		next_access = object_access_hook;
		object_access_hook = on_access;
	} else if (role == 0 && role_without_functions != 0) {
		object_access_hook = next_access;
	}
	role_without_functions = role;
}

/*
 * Transaction callback that allows role changes again when the transaction ends. No user code must run after that
 * point. The commit event is safe, because it fires after the commit. The pre-prepare event is safe too: it fires after
 * all user code, and before Postgres records the prepared transaction's owner.
 */
static void on_transaction(int event, void *argument)
{
	(void)argument;
	if (event == XACT_EVENT_COMMIT || event == XACT_EVENT_ABORT || event == XACT_EVENT_PRE_PREPARE) {
		is_kept = false;
		keep_functions_from(0);
	}
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	if ((event == XACT_EVENT_COMMIT || event == XACT_EVENT_PRE_PREPARE) && security & SECURITY_LOCAL_USERID_CHANGE)
		SetUserIdAndSecContext(GetSessionUserId(), security & ~SECURITY_LOCAL_USERID_CHANGE);
}

static void check(void *planned, const char *query, int context)
{
	bool is_of_users = is_kept && !creating_extension &&
	                   (context == PROCESS_UTILITY_QUERY || context == PROCESS_UTILITY_QUERY_NONATOMIC);
	if (is_of_users && GetCommandLogLevel(planned) == LOGSTMT_DDL && errstart(ERROR, NULL)) {
		errcode(ERRCODE_INSUFFICIENT_PRIVILEGE);
		errmsg("functions can only read and write rows during a branch comparison or merge: %.*s",
		       pg_mbcliplen(query, (int)strlen(query), SHOWN_BYTES), query);
		errfinish(__FILE__, __LINE__, __func__);
	}
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	bool is_alone = strcmp(query, KEEP_ALONE) == 0;
	bool keeps = is_alone || strcmp(query, KEEP) == 0;
	if (context != PROCESS_UTILITY_TOPLEVEL || (!keeps && strcmp(query, FREE) != 0) ||
	    GetSessionUserId() != BOOTSTRAP_SUPERUSERID) {
		check(planned, query, context);
		next(planned, query, read_only, context, parameters, environment, receiver, completion);
		return;
	}
	static bool is_registered;
	if (!is_registered)
		RegisterXactCallback(on_transaction, NULL);
	is_registered = true;
	is_kept = keeps;
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	keep_functions_from(is_alone ? user : 0);
	SetUserIdAndSecContext(user,
	                       keeps ? security | SECURITY_LOCAL_USERID_CHANGE : security & ~SECURITY_LOCAL_USERID_CHANGE);
}

/* Installs the hooks of role.c. Must be called after `owner_load`. */
void role_load(void)
{
	if (RegisterXactCallback != NULL)
		next = hook_utility(on_utility);
}
