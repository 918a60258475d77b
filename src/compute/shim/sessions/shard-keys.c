/*
 * Finds the shard keys that functions and triggers use, for the checks of shard-guard.c.
 *
 * A query that asks for rows of another shard would find none, so it is not enough to check the rows that it finds.
 * Postgres' planner derives the conditions of each scan. This file looks for `key = value` among them, and adds the
 * one-time filter strata_shards.check_key(table, value) to the scan. A cached plan then checks each execution.
 *
 * In a statement with several keys, such as COPY, a row trigger is confined to the key of its row. A statement trigger
 * fires on every shard, so it gets no key at all.
 */
#include <string.h>

#include "session.h"

/*
 * True while Postgres plans a query inside a function. Only such queries need shard key checks, because the router has
 * already checked the client's top-level statement.
 */
static bool is_planning_for_function;
/* The real trigger function that the shim's wrapper call_trigger() is about to run. */
static PGFunction trigger_function;
/* The running trigger, if its queries are restricted to the shard key of the row that fired it. */
static const FmgrInfo *confined_trigger;
static planner_hook_type next_planner;
static set_rel_pathlist_hook_type next_paths;
static needs_fmgr_hook_type next_needs_call;
static fmgr_hook_type next_call;

/*
 * Computes the bucket of a shard key, as sharding/buckets.ts does. This modifies `text`, which is NULL for a NULL key.
 */
static int bucket_of(char *text, Oid type)
{
	if (text == NULL)
		return NO_BUCKET;
	size_t length = 0;
	for (const char *at = text; *at != '\0'; at++)
		if (type != UUIDOID || *at != '-')
			text[length++] = *at;
	while (length > 0 && text[length - 1] == ' ')
		length--;
	char digits[33];
	const char *problem;
	if (!pg_md5_hash(text, length, digits, &problem))
		raise_error(ERROR, ERRCODE_OUT_OF_MEMORY, "could not compute the bucket of a shard key");
	digits[3] = '\0';
	return (int)strtol(digits, NULL, 16);
}

/*
 * Tests a node's type by the name at the start of its text form, because the numbers of node types differ between
 * Postgres versions.
 */
static bool is_node(void *node, const char *prefix) { return strncmp(nodeToString(node), prefix, strlen(prefix)) == 0; }

static bool is_column(void *node, int number)
{
	while (is_node(node, "{RELABELTYPE "))
		node = *RelabelType_arg(node);
	return is_node(node, "{VAR ") && *Var_varattno(node) == number;
}

/* Returns the value from a clause of the form `column = value`, or NULL for any other clause. */
static void *required_value(void *clause, int column)
{
	if (!is_node(clause, "{OPEXPR "))
		return NULL;
	Oid operator= * OpExpr_opno(clause), collation = *OpExpr_inputcollid(clause);
	if (operator>= FirstNormalObjectId || strcmp(get_opname(operator), "=") != 0 ||
	    (collation != 0 && !get_collation_isdeterministic(collation)))
		return NULL;
	for (int side = 0; side < 2; side++) {
		void *value = list_nth(*OpExpr_args(clause), 1 - side);
		if (is_column(list_nth(*OpExpr_args(clause), side), column) && !contain_var_clause(value) &&
		    !contain_volatile_functions(value))
			return value;
	}
	return NULL;
}

/*
 * Adds `condition` to a scan in the planner. The condition refers to no column, so Postgres evaluates it once per
 * execution, as a one-time filter.
 */
static void add_filter(void *root, void *scan, unsigned index, void *condition)
{
	typedef void *(*of_15)(void *, Oid, Oid, void *, void *, void *, void *, unsigned, bool, bool);
	void *truth = makeBoolConst(true, false), *scope = bms_make_singleton((int)index);
	if (server_major() >= 16) {
		process_implied_equality(root, BooleanEqualOperator, 0, condition, truth, scope, 0, true);
	} else {
		of_15 process = (of_15)(void (*)(void))process_implied_equality;
		process(root, BooleanEqualOperator, 0, condition, truth, scope, NULL, 0, true, true);
	}
	/*
	 * Make the planner copy the scan's new conditions to the table's indexes, each of which has its own list of them.
	 */
	check_index_predicates(root, scan);
}

static void check_scan(void *root, void *scan, unsigned index, Oid relation, int column)
{
	const List *conditions = *RelOptInfo_baserestrictinfo(scan);
	void *value = NULL;
	for (int i = 0; value == NULL && conditions != NULL && i < conditions->length; i++) {
		void *clause = ((RestrictInfo *)list_nth(conditions, i))->clause;
		if (is_node(clause, "{CURRENTOFEXPR "))
			return; /* WHERE CURRENT OF needs no shard key check, because the cursor's query was already checked. */
		value = required_value(clause, column);
	}
	Oid function = (Oid)DirectFunctionCall1Coll(regprocin, 0, (Datum) "strata_shards.check_key");
	List *arguments = lappend(NULL, makeConst(OIDOID, -1, 0, sizeof relation, relation, false, true));
	arguments = lappend(arguments, value != NULL ? value : makeBoolConst(false, false));
	add_filter(root, scan, index, makeFuncExpr(function, BOOLOID, arguments, 0, 0, COERCE_EXPLICIT_CALL));
}

static void on_paths(void *root, void *scan, unsigned index, void *entry)
{
	if (next_paths != NULL)
		next_paths(root, scan, index, entry);
	if (!is_planning_for_function || *RangeTblEntry_rtekind(entry) != RTE_RELATION)
		return;
	Oid relation = *RangeTblEntry_relid(entry);
	int column = guard_key_column(relation);
	if (column != 0)
		check_scan(root, scan, index, relation, column);
}

static void *on_planner(void *query, const char *text, int options, void *parameters, void *explain)
{
	bool outer = is_planning_for_function;
	is_planning_for_function = text == NULL || debug_query_string == NULL || strcmp(text, debug_query_string) != 0;
	void *plan = next_planner(query, text, options, parameters, explain);
	is_planning_for_function = outer;
	return plan;
}

/*
 * Implements strata_shards.check_key(table, key). It raises an error unless the query is allowed to access the rows
 * with that shard key. A boolean in place of `key` means that the scan has no condition on the shard key.
 */
static Datum check_key(void *call)
{
	const NullableDatum *arguments = (void *)((char *)call + CALL_ARGUMENTS_OFFSET);
	Oid relation = (Oid)arguments[0].value, output;
	Oid type = get_fn_expr_argtype(((FunctionCallInfoBaseData *)call)->flinfo, 1);
	bool is_varlena;
	if (type == BOOLOID) {
		guard_check_scan(relation, NO_BUCKET);
	} else if (!arguments[1].isnull) {
		getTypeOutputInfo(type, &output, &is_varlena);
		guard_check_scan(relation, bucket_of(OidOutputFunctionCall(output, arguments[1].value), type));
	}
	return true;
}

static int bucket_of_row(void *row, void *table, int column)
{
	TupleDescData *columns = *RelationData_rd_att(table);
	return bucket_of(SPI_getvalue(row, columns, column), SPI_gettypeid(columns, column));
}

static Datum call_trigger(void *call)
{
	PGFunction function = trigger_function;
	const TriggerData *trigger = ((FunctionCallInfoBaseData *)call)->context;
	/*
	 * Call the trigger without restricting it to one shard key if it is a statement trigger with transition tables.
	 * Those tables can have rows with several keys.
	 */
	if (trigger == NULL || !guard_has_several_keys() ||
	    (trigger->tg_trigtuple == NULL && (trigger->tg_oldtable != NULL || trigger->tg_newtable != NULL)))
		return function(call);
	Oid relation = *RelationData_rd_id(trigger->tg_relation);
	int column = trigger->tg_trigtuple == NULL ? 0 : guard_key_column(relation);
	int bucket = column == 0 ? NO_BUCKET : bucket_of_row(trigger->tg_trigtuple, trigger->tg_relation, column);
	confined_trigger = ((FunctionCallInfoBaseData *)call)->flinfo;
	guard_confine(relation, bucket);
	Datum row = function(call);
	bool may_replace_row = trigger->tg_event == (TRIGGER_EVENT_INSERT | TRIGGER_EVENT_ROW | TRIGGER_EVENT_BEFORE);
	if (may_replace_row && column != 0 && row != 0)
		guard_check_new_row(relation, bucket_of_row((void *)row, trigger->tg_relation, column));
	return row;
}

static bool is_check_key(Oid function)
{
	return strcmp(get_func_name(function), "check_key") == 0 &&
	       get_func_namespace(function) == get_namespace_oid("strata_shards", true);
}

/*
 * Tells Postgres which functions to call through the function manager hook: trigger functions, strata_shards.check_key
 * and set-returning functions. Set-returning functions are listed only to stop Postgres from inlining them. The shim
 * would mistake an inlined function's query for the client's own, and skip its shard key check.
 */
static bool needs_call(Oid function)
{
	if (next_needs_call != NULL && next_needs_call(function))
		return true;
	return function >= FirstNormalObjectId &&
	       (get_func_rettype(function) == TRIGGEROID || get_func_retset(function) || is_check_key(function));
}

/*
 * Function manager hook that redirects trigger functions to call_trigger(), and strata_shards.check_key to check_key().
 * The function's real address is saved in `*original`, a slot that Postgres reserves for this hook. The slot starts as
 * 0, and lives as long as the FmgrInfo that `called` points to.
 */
static void on_call(int event, void *called, Datum *original)
{
	FmgrInfo *function = called;
	if (next_call != NULL)
		next_call(event, called, original);
	if (event != FHET_START) {
		if (function == confined_trigger) {
			confined_trigger = NULL;
			guard_end_confinement();
		}
		return;
	}
	if (*original == 0) {
		*original = (Datum)function->fn_addr;
		if (get_func_rettype(function->fn_oid) == TRIGGEROID)
			function->fn_addr = call_trigger;
		else if (is_check_key(function->fn_oid))
			function->fn_addr = check_key;
	}
	trigger_function = (PGFunction)*original;
}

void keys_open(void)
{
	next_planner = planner_hook != NULL ? planner_hook : standard_planner;
	planner_hook = on_planner;
	next_paths = set_rel_pathlist_hook;
	set_rel_pathlist_hook = on_paths;
	next_needs_call = needs_fmgr_hook;
	needs_fmgr_hook = needs_call;
	next_call = fmgr_hook;
	fmgr_hook = on_call;
}
