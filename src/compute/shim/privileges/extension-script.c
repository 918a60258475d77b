/*
 * Guards the scripts of CREATE EXTENSION and ALTER EXTENSION. They run as the superuser, with a search path of schemas
 * in which users can create objects. Postgres expects the script of a trusted extension to withstand that, but the shim
 * marks other extensions as trusted too (extension.c). So a script fails:
 *
 * - if it would call a user's function, such as a better match for an unqualified name.
 * - if a user's type or table in its search path has the name of one of an extension.
 * - if a user's operator in its search path calls a volatile function that is compiled or a superuser's.
 * - if parsing a constant would run a domain's check. Another session can create a type or rename a schema while the
 *   script runs, and no lock prevents that, so this rule does not depend on the catalogs.
 */
#include "../server.h"
#include "privileges.h"

#define MAX_EXTENSIONS 64

// clang-format off
static const char find_trap[] =
	"WITH path AS (SELECT extnamespace FROM pg_extension WHERE oid = %1$u OR oid IN (SELECT refobjid FROM pg_depend"
	"   WHERE classid = 'pg_extension'::regclass AND objid = %1$u AND refclassid = classid)),"
	" supers AS (SELECT oid FROM pg_roles WHERE rolsuper)"
	" SELECT format('cannot run the script of extension %%I, because it could use %%s with the privileges of a"
	" superuser: rename that object, or use another schema', extname, pg_describe_object(catalog, id, 0))"
	" FROM pg_extension, (SELECT own.tableoid, own.oid FROM pg_type own JOIN pg_type hidden USING (typname)"
	"   WHERE own.typnamespace IN (TABLE path) AND own.typowner NOT IN (TABLE supers) AND hidden.oid <> own.oid"
	"    AND hidden.typnamespace IN (TABLE path) AND NOT EXISTS (SELECT FROM pg_type WHERE typarray = own.oid)"
	"    AND EXISTS (SELECT FROM pg_depend WHERE deptype = 'e' AND (classid = hidden.tableoid AND objid = hidden.oid"
	"     OR classid = 'pg_class'::regclass AND objid = hidden.typrelid))"
	"  UNION ALL SELECT o.tableoid, o.oid FROM pg_operator o JOIN pg_proc p ON p.oid = oprcode"
	"   WHERE oprnamespace IN (TABLE path) AND oprowner NOT IN (TABLE supers) AND provolatile = 'v'"
	"    AND (proowner IN (TABLE supers) OR prolang IN (SELECT oid FROM pg_language"
	"     WHERE lanname IN ('c', 'internal')))) AS traps (catalog, id)"
	" WHERE oid = %1$u LIMIT 1";
// clang-format on

static object_access_hook_type next_access;
static bool is_hooked;
/* The number of running statements. An event trigger can start one within another. */
static int depth;
/* The extensions whose scripts these statements have run, the innermost statement's last. CASCADE runs several. */
static Oid extensions[MAX_EXTENSIONS];
static int extension_count;

bool is_user_code_in_script(Oid function)
{
	if (function < FirstNormalObjectId || !creating_extension || !superuser())
		return false;
	struct function_facts facts = facts_of_function(function);
	return facts.owner != 0 && !facts.is_compiled && !superuser_arg(facts.owner);
}

/* The parser sets an error context while it calls a type's input function. Its callback is learnt from an example. */
static bool is_parsing_constant(void)
{
	ParseCallbackState example;
	setup_parser_errposition_callback(&example, NULL, -1);
	const ErrorContextCallback *parser = error_context_stack, *current = parser->previous;
	bool is_parsing = current != NULL && current->callback == parser->callback;
	cancel_parser_errposition_callback(&example);
	return is_parsing;
}

static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	if (next_access != NULL)
		next_access(access, catalog, object, part, argument);
	if (access == OAT_FUNCTION_EXECUTE && is_user_code_in_script(object))
		raise_error(ERROR, ERRCODE_INSUFFICIENT_PRIVILEGE,
		            psprintf("the script of an extension cannot call function %s with the privileges of a superuser: "
		                     "rename the function, or use another schema",
		                     format_procedure_qualified(object)));
	if (access == OAT_FUNCTION_EXECUTE && creating_extension && superuser() && is_parsing_constant())
		raise_error(ERROR, ERRCODE_INSUFFICIENT_PRIVILEGE,
		            "the script of an extension cannot run the check of a domain with the privileges of a superuser: "
		            "rename the type of this constant, or use another schema");
	/* Postgres reports these two events just before it runs a script. */
	if (catalog != ExtensionRelationId || (access != OAT_POST_CREATE && access != OAT_POST_ALTER))
		return;
	const char *problem = query_latest_catalogs(psprintf(find_trap, object)).first;
	if (problem != NULL)
		raise_error(ERROR, ERRCODE_INSUFFICIENT_PRIVILEGE, problem);
	if (extension_count < MAX_EXTENSIONS)
		extensions[extension_count++] = object;
	/* A cached plan may have a user's function inlined. */
	ResetPlanCache();
}

/* The outermost statement removes the hook, because it makes Postgres recompute the search path on every use. */
static void end_statement(int first_extension)
{
	extension_count = first_extension;
	if (--depth > 0 || object_access_hook != on_access)
		return;
	object_access_hook = next_access;
	is_hooked = false;
}

void extension_statement_run(void *planned, const char *query, bool read_only, int context, void *parameters,
                             void *environment, void *receiver, void *completion)
{
	/* A script's own ALTER EXTENSION is already guarded. */
	if (creating_extension)
		return standard_ProcessUtility(planned, query, read_only, context, parameters, environment, receiver,
		                               completion);
	if (!is_hooked) {
		next_access = object_access_hook;
		object_access_hook = on_access;
		is_hooked = true;
	}
	depth++;
	const int first = extension_count;
	sigjmp_buf handler, *outer_handler = PG_exception_stack;
	if (sigsetjmp(handler, 0) != 0) {
		PG_exception_stack = outer_handler;
		end_statement(first);
		siglongjmp(*outer_handler, 1);
	}
	PG_exception_stack = &handler;
	/* The name is NULL for SET SCHEMA. An adoption relies on CREATE EXTENSION IF NOT EXISTS, which runs no script. */
	const char *name = ((CreateExtensionStmt *)utility_of(planned).statement)->extname;
	int settings = scheduler_prepare(name);
	standard_ProcessUtility(planned, query, read_only, context, parameters, environment, receiver, completion);
	if (settings != 0)
		AtEOXact_GUC(true, settings);
	if (extension_count == first && name != NULL)
		extension_grant_to_owners(get_extension_oid(name, true));
	for (int i = first; i < extension_count; i++)
		extension_grant_to_owners(extensions[i]);
	PG_exception_stack = outer_handler;
	end_statement(first);
}
