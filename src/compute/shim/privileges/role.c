/*
 * A session of the platform's superuser that gives up its rights until it takes them back. Who reads or writes users' tables runs what users have put there: functions in constraints, defaults and
 * indexes. After SET ROLE alone any of them could take the superuser's rights again, by set_config() for example. The session that compares or merges branches says KEEP, and no role is changed until it
 * says FREE (merge/core/users-rights.ts).
 *
 * Such a role has the rights of many users. So that nobody gains some of them by what he has put into a table, functions may only read and write rows meanwhile: they make nothing, and grant nothing. The
 * client's own statements may, and the scripts of extensions that they create.
 *
 * Statements that change the schema are brought by a role that has the rights of all. KEEP_ALONE lets that one run no function but those of Postgres that give the same for the same values: any other may be a
 * user's, or read for him what he may not. The session then brings the statement again, as the owner of what it is about.
 *
 * They count only as a whole statement of the client, which nothing that runs in the session can send. The end of the transaction frees the role too, after the last that users have left for it: deferred
 * triggers and held cursors. One that is prepared is the superuser's, so that nobody else ends it.
 */
#include <string.h>

#include "../server.h"
#include "../shim.h"

#define KEEP "LOAD 'strata: keep role'"
#define KEEP_ALONE "LOAD 'strata: keep role, without functions'"
#define FREE "LOAD 'strata: free role'"
#define SHOWN_BYTES 200

static ProcessUtility_hook_type next;
static object_access_hook_type next_access;
static bool is_kept;
/* 0: all run functions. */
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
		errmsg("%s() would run with the privileges of all roles: apply this change to this branch manually first", get_func_name(object));
		errfinish(__FILE__, __LINE__, __func__); /* does not return */
	}
}

/* 0: for all. The hook is there only as long, as with one Postgres works out each search path anew. */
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

/* The commit event follows the commit. The prepare event follows users' code, and precedes the choice of an owner. */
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
		errmsg("functions can only read and write rows during a branch comparison or merge: %.*s", pg_mbcliplen(query, (int)strlen(query), SHOWN_BYTES), query);
		errfinish(__FILE__, __LINE__, __func__); /* does not return */
	}
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters, void *environment, void *receiver,
                       void *completion)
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

/* After owner_load. */
void role_load(void)
{
	if (RegisterXactCallback != NULL)
		next = hook_utility(on_utility);
}
