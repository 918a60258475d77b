/*
 * The cached plans and compiled functions of a pooled backend. They outlive a client, and keep whatever its settings
 * meant when they were made: literals, folded constants, the types of variables, and the choices of the planner.
 *
 * The shim records the *conditions* under which Postgres analyzes and plans, and maintains this invariant: a client
 * uses the caches of an earlier client only while its own conditions are the same. Otherwise the caches are discarded.
 * After that, the client's further changes discard nothing, as on a direct connection.
 */
#include <string.h>

#include "session.h"

#define SCHEMAS_MAX 64

static enum {
	/*
	 * All of the backend's cached plans and compiled functions were made for the current client, which did not change
	 * its settings in between. The shim has recorded those settings.
	 */
	OWN,
	/*
	 * Some of the backend's cached plans and compiled functions were made for earlier clients. All of them were made
	 * under one set of settings, which the shim has recorded.
	 */
	INHERITED,
	/*
	 * The backend's cached plans and compiled functions were not all made under the same settings, because the current
	 * client changed its settings in between. They must not be used for any other client.
	 */
	MIXED
} state;
/*
 * True if the planner has evaluated a call of a user's function and put the result into a plan as a constant. That
 * result can depend on any setting.
 */
static bool has_folded_function;
/*
 * True if a user's immutable function has run. Postgres might then have stored the function's result as a constant in a
 * cached index expression or domain constraint.
 */
static bool may_have_folded_expression;
/*
 * How many planner calls are in progress. If a function catches an error from the planner, the count stays too high
 * until the next ReadyForQuery. That is harmless: it only makes the shim discard cached plans more often.
 */
static int planner_depth;

static post_parse_analyze_hook_type next_analyze;
static planner_hook_type next_planner;
static object_access_hook_type next_access;

/*
 * The `describe_…` functions below let the shim detect changes that would invalidate cached plans. Each appends the
 * current value of one planner input, such as the settings or the search path, to `to`. It returns false if that input
 * should not be compared now. `is_making` is true while Postgres makes a plan.
 */
static bool describe_settings(struct bytes *to, bool is_making)
{
	(void)is_making;
	settings_describe(to, false);
	return true;
}

static bool describe_all_settings(struct bytes *to, bool is_making)
{
	(void)is_making;
	if (has_folded_function)
		settings_describe(to, true);
	return has_folded_function;
}

static bool describe_search_path(struct bytes *to, bool is_making)
{
	(void)is_making;
	const char *path = settings_client_search_path();
	if (path != NULL)
		bytes_add(to, path, strlen(path));
	return path != NULL;
}

/*
 * Appends to `to` the schemas that the search path resolves to. The list also depends on the current role. It is
 * compared only while Postgres makes a plan. At other times there is no need, because Postgres itself reanalyzes a
 * cached statement if the list has changed.
 */
static bool describe_schemas(struct bytes *to, bool is_making)
{
	Oid schemas[SCHEMAS_MAX];
	if (!is_making || settings_client_search_path() == NULL)
		return false;
	int count = fetch_search_path_array(schemas, SCHEMAS_MAX);
	bytes_add(to, schemas, (size_t)(count < SCHEMAS_MAX ? count : SCHEMAS_MAX) * sizeof(Oid));
	return true;
}

/*
 * Lets a configuration reload invalidate cached plans, because a reload can change settings that affect them. Appends
 * the time of the last reload to `to`. If a reload is pending, appends 0 instead, so that it already counts as a
 * change. Postgres would apply a pending reload only after the pooled backend has switched clients.
 */
static bool describe_reload(struct bytes *to, bool is_making)
{
	(void)is_making;
	int64_t time = ConfigReloadPending ? 0 : PgReloadTime;
	bytes_add(to, &time, sizeof time);
	return true;
}

static struct condition {
	bool (*describe)(struct bytes *to, bool is_making);
	bool is_recorded;
	struct bytes recorded;
} conditions[] = {{.describe = describe_settings},
                  {.describe = describe_all_settings},
                  {.describe = describe_search_path},
                  {.describe = describe_schemas},
                  {.describe = describe_reload}};
#define CONDITIONS_END (conditions + sizeof conditions / sizeof *conditions)

/*
 * Returns true if the settings or other planner inputs have changed since the cached plans were made. `is_making` is
 * true while Postgres makes a plan. In that case, this also records the current value of any input that has not been
 * recorded yet.
 */
static bool have_conditions_changed(bool is_making)
{
	static struct bytes current;
	for (struct condition *condition = conditions; condition < CONDITIONS_END; condition++) {
		current.length = 0;
		if (!(is_making || condition->is_recorded) || !condition->describe(&current, is_making))
			continue;
		if (!condition->is_recorded) {
			condition->recorded.length = 0;
			bytes_add(&condition->recorded, current.data, current.length);
			condition->is_recorded = true;
		} else if (!bytes_equal(&condition->recorded, current.data, current.length)) {
			return true;
		}
	}
	return false;
}

/*
 * Discards the cached expressions of indexes and domains. Postgres evaluates their constant parts once, possibly
 * outside the planner, so they can hold results from an earlier client's settings.
 */
static void discard_expressions(void)
{
	static void *relations;
	static struct bytes indexes;
	HASH_SEQ_STATUS scan;
	if (relations == NULL)
		relations = require_table(RELATION_TABLE);
	indexes.length = 0;
	hash_seq_init(&scan, relations);
	for (RelIdCacheEnt *entry; (entry = hash_seq_search(&scan)) != NULL;)
		if (*RelationData_rd_indexprs(entry->reldesc) != NULL || *RelationData_rd_indpred(entry->reldesc) != NULL)
			bytes_add(&indexes, &entry->reloid, sizeof entry->reloid);
	for (size_t i = 0; i < indexes.length / sizeof(Oid); i++)
		RelationCacheInvalidateEntry(((Oid *)indexes.data)[i]);
	/* Invalidate the type cache too, because it has the planned constraints of domains. */
	CallSyscacheCallbacks(CONSTROID, 0);
	may_have_folded_expression = false;
}

/* Discarding cached plans only marks them as invalid, as concurrent DDL does, so it is safe while a statement runs. */
static void discard(void)
{
	ResetPlanCache();
	functions_discard();
	discard_expressions();
	for (struct condition *condition = conditions; condition < CONDITIONS_END; condition++)
		condition->is_recorded = false;
	has_folded_function = false;
	state = OWN;
}

static void discard_if_foreign(void)
{
	if (state == INHERITED && have_conditions_changed(false))
		discard();
}

static void note_making(void)
{
	if (state == MIXED || !IsTransactionState() || !have_conditions_changed(true))
		return;
	if (state == INHERITED)
		discard();
	/*
	 * Mark the cached plans and compiled functions as unusable by other clients, even if they were just discarded. An
	 * enclosing statement may still be building a query plan under the previous settings.
	 */
	state = MIXED;
}

static void on_analyze(void *parser, void *query, void *jumble)
{
	note_making();
	if (next_analyze != NULL)
		next_analyze(parser, query, jumble);
}

static void *on_planner(void *query, const char *text, int options, void *parameters, void *explain)
{
	note_making();
	planner_depth++;
	void *plan = next_planner(query, text, options, parameters, explain);
	planner_depth--;
	return plan;
}

/*
 * Returns true if the function is implemented in a C library. The shim assumes that such a function's result depends on
 * no settings except the library's own.
 */
static bool is_in_library(Oid function)
{
	char *library, *symbol;
	fmgr_symbol(function, &library, &symbol);
	return library != NULL;
}

static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	if (next_access != NULL)
		next_access(access, catalog, object, part, argument);
	/*
	 * Track only users' immutable functions, because only their results can become constants in a plan. The planner
	 * also calls stable functions, but only for estimates.
	 */
	if (access != OAT_FUNCTION_EXECUTE || object < FirstNormalObjectId ||
	    func_volatile(object) != PROVOLATILE_IMMUTABLE || is_in_library(object))
		return;
	may_have_folded_expression = true;
	if (planner_depth > 0 && !has_folded_function) {
		has_folded_function = true;
		note_making();
	}
}

void caches_before_message(char type)
{
	if (type == 'C')
		discard_if_foreign();
	else if (type == 'Z')
		planner_depth = 0;
}

void caches_change_client(void)
{
	if (state == MIXED)
		return discard();
	state = INHERITED;
	discard_if_foreign();
	if (may_have_folded_expression)
		discard_expressions();
}

void caches_open(void)
{
	next_analyze = post_parse_analyze_hook;
	post_parse_analyze_hook = on_analyze;
	next_planner = planner_hook != NULL ? planner_hook : standard_planner;
	planner_hook = on_planner;
	next_access = object_access_hook;
	object_access_hook = on_access;
}
