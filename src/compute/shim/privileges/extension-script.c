/*
 * Guards the scripts of CREATE EXTENSION and ALTER EXTENSION. They run as the superuser, with a search path of schemas
 * in which users can create objects. Postgres expects the script of a trusted extension to withstand that, but the shim
 * marks other extensions as trusted too (extension.c). So a script fails:
 *
 * - if it would call a user's function or aggregate, such as a better match for an unqualified name.
 * - if a user's type or table in its search path has the name of one of an extension.
 * - if a user's operator in its search path, or the check of a user's domain, calls a superuser's function that can
 *   have effects or run SQL. Domains count in every schema, because a type in the path can contain them, and a call
 *   such as `name('text')` can resolve to a cast.
 *
 * extension-lock.c keeps the last two conditions from becoming true while the script runs.
 */
#include "../server.h"
#include "privileges.h"

#define MAX_EXTENSIONS 64

// clang-format off
static const char find_trap[] =
	"WITH needed AS (SELECT extnamespace FROM (SELECT %1$u::oid UNION ALL SELECT refobjid FROM pg_depend"
	"   WHERE classid = 'pg_extension'::regclass AND objid = %1$u AND refclassid = classid) AS ids (oid)"
	"   LEFT JOIN pg_extension USING (oid)),"
	" supers AS (SELECT oid FROM pg_roles WHERE rolsuper),"
	" called (catalog, id, function) AS (SELECT tableoid, oid, oprcode::oid FROM pg_operator"
	"   WHERE oprnamespace IN (TABLE needed) AND oprowner NOT IN (TABLE supers)"
	"  UNION ALL SELECT t.tableoid, t.oid, ids[1]::oid FROM pg_constraint JOIN pg_type t ON t.oid = contypid,"
	"   regexp_matches(conbin::text, ':(?:op)?funcid ([0-9]+)', 'g') AS ids"
	"   WHERE contypid <> 0 AND typowner NOT IN (TABLE supers)),"
	" traps (catalog, id, is_check) AS (SELECT own.tableoid, own.oid, false"
	"   FROM pg_type own JOIN pg_type hidden USING (typname)"
	"   WHERE own.typnamespace IN (TABLE needed) AND own.typowner NOT IN (TABLE supers) AND hidden.oid <> own.oid"
	"    AND hidden.typnamespace IN (TABLE needed) AND NOT EXISTS (SELECT FROM pg_type WHERE typarray = own.oid)"
	"    AND EXISTS (SELECT FROM pg_depend WHERE deptype = 'e' AND (classid = hidden.tableoid AND objid = hidden.oid"
	"     OR classid = 'pg_class'::regclass AND objid = hidden.typrelid))"
	"  UNION ALL SELECT catalog, id, catalog = 'pg_type'::regclass FROM called JOIN pg_proc p ON p.oid = function"
	"   WHERE proowner IN (TABLE supers) AND proname !~ '^(clock_timestamp|timeofday|random|gen_random_uuid|uuidv.)$'"
	"    AND (provolatile = 'v' OR provolatile = 's' AND (proname ~ '_to_xml'"
	"    OR p.oid >= 16384 AND prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('c', 'internal')))))"
	" SELECT format('cannot run the script of extension %%I, because %%s', extname, reason)"
	" FROM pg_extension, (SELECT 'a schema or an extension that it needs was dropped: try again' FROM needed"
	"   WHERE NOT EXISTS (SELECT FROM pg_namespace WHERE oid = extnamespace)"
	"  UNION ALL SELECT format('it could use %%s with the privileges of a superuser: %%s',"
	"   pg_describe_object(catalog, id, 0),"
	"   CASE WHEN is_check THEN 'drop the checks of that domain, and add them again afterwards'"
	"    ELSE 'rename that object, or use another schema' END) FROM traps) AS reasons (reason)"
	" WHERE oid = %1$u LIMIT 1";
// clang-format on

static object_access_hook_type next_access;
static bool is_hooked;
/* The number of running statements. An event trigger can start one within another. */
static int depth;
/* The extensions whose scripts these statements have run, the innermost statement's last. CASCADE runs several. */
static Oid extensions[MAX_EXTENSIONS];
static int extension_count;
/* True if the innermost statement has locked the catalogs. */
static bool is_locked;

bool is_user_code_in_script(Oid function)
{
	if (function < FirstNormalObjectId || !creating_extension || !superuser())
		return false;
	struct function_facts facts = facts_of_function(function);
	return facts.owner != 0 && !facts.is_compiled && !superuser_arg(facts.owner);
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
	/* Postgres reports these two events just before it runs a script. */
	if (catalog != ExtensionRelationId || (access != OAT_POST_CREATE && access != OAT_POST_ALTER))
		return;
	if (access == OAT_POST_CREATE && !is_locked)
		raise_error(ERROR, ERRCODE_T_R_SERIALIZATION_FAILURE, "the extension was dropped concurrently: try again");
	/* Adding a member, which a script can do too, causes the same event. */
	bool runs_script = is_locked && !creating_extension;
	const char *problem = runs_script ? query_latest_catalogs(psprintf(find_trap, object)).first : NULL;
	if (problem != NULL)
		raise_error(ERROR, ERRCODE_INSUFFICIENT_PRIVILEGE, problem);
	if (extension_count < MAX_EXTENSIONS)
		extensions[extension_count++] = object;
	/* A cached plan may have a user's function inlined. */
	ResetPlanCache();
}

/* The outermost statement removes the hook, because it makes Postgres recompute the search path on every use. */
static void end_statement(int first_extension, bool was_locked)
{
	is_locked = was_locked;
	extension_count = first_extension;
	if (--depth > 0 || object_access_hook != on_access)
		return;
	object_access_hook = next_access;
	is_hooked = false;
}

/* Locks the catalogs if the statement can run a script. An error releases the lock with the (sub)transaction. */
static bool lock_for(const Node *statement, const char *name)
{
	static int create, update;
	if (update == 0) {
		create = ((const Node *)parse_example("CREATE EXTENSION e"))->type;
		update = ((const Node *)parse_example("ALTER EXTENSION e UPDATE"))->type;
	}
	bool creates = statement->type == create && get_extension_oid(name, true) == 0;
	/* Postgres rejects the statement in a read-only transaction, and a standby cannot take the locks. */
	if (XactReadOnly || (!creates && statement->type != update))
		return false;
	extension_lock_catalogs(name);
	return true;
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
	const bool was_locked = is_locked;
	sigjmp_buf handler, *outer_handler = PG_exception_stack;
	if (sigsetjmp(handler, 0) != 0) {
		PG_exception_stack = outer_handler;
		end_statement(first, was_locked);
		siglongjmp(*outer_handler, 1);
	}
	PG_exception_stack = &handler;
	/* The name is NULL for SET SCHEMA. An adoption relies on CREATE EXTENSION IF NOT EXISTS, which runs no script. */
	const char *name = ((CreateExtensionStmt *)utility_of(planned).statement)->extname;
	is_locked = lock_for(utility_of(planned).statement, name);
	int settings = scheduler_prepare(name);
	standard_ProcessUtility(planned, query, read_only, context, parameters, environment, receiver, completion);
	if (is_locked)
		extension_unlock_catalogs();
	if (settings != 0)
		AtEOXact_GUC(true, settings);
	if (extension_count == first && name != NULL)
		extension_grant_to_owners(get_extension_oid(name, true));
	for (int i = first; i < extension_count; i++)
		extension_grant_to_owners(extensions[i]);
	PG_exception_stack = outer_handler;
	end_statement(first, was_locked);
}
