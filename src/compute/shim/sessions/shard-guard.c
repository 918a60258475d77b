/*
 * Keeps functions and triggers, which the router cannot see into, away from data that the shard does not have
 * (docs/internals/sharding.md).
 *
 * By default, a statement may write the rows of its transaction's buckets, and use unsharded tables on the home shard.
 * The router narrows that for one exchange, so that a statement has the same outcome on every layout:
 *
 *   ACCESS  u8 enum access, u16 the bucket of ONE_KEY, little-endian
 *
 * This file checks tables and DDL. The triggers of sharding/database/guards.sql check rows against the read-only
 * setting strata.buckets, and their names show the class and the key column of a table. shard-keys.c finds the keys of
 * queries.
 */
#include <stdio.h>
#include <string.h>

#include "../locks/locks.h"
#include "session.h"

#define REQUIRE_KEY "strata.require_key"

enum access { ANY_DATA, ONE_KEY, OWN_KEYS, NO_KEY };

struct classified {
	Oid relation;
	enum table_class class;
	int key_column;
	uint64_t generation;
};

/*
 * The type of ExecutorCheckPerms_hook. Postgres 15 passes the range table and a flag for whether to report a violation.
 * Later versions pass an extra list between the two.
 */
typedef bool (*permission_check)(List *range_table, uintptr_t second, uintptr_t third);

static bool is_home, is_open;
/* The buckets whose rows the transaction may write. */
static int first_bucket, end_bucket;
static enum access allowed;
static int key_bucket;
/* True if the client's statement is DDL, which runs on all shards. */
static bool is_defining;
/* True once this backend has seen that a sharded table has an ID column (sharding/schema/implied-keys.ts). */
static bool has_id_columns;
static bool is_foreign_key_query;
/* One bit for each trigger nesting depth, set if the latest query at that depth enforces a foreign key. */
static uint64_t foreign_key_depths;
/*
 * The saved access level, which guard_end_confinement() restores. guard_confine() sets it when it restricts a running
 * trigger. The value ONE_KEY is a sentinel here, and means that no trigger is being restricted.
 */
static enum access unconfined = ONE_KEY;
/*
 * These flags tell whether a parallel worker's current query comes from a function. The first plan that a worker checks
 * is the statement of its leader process, whose shard key the worker does not know. `has_checked_plan` is set after
 * that, and any later plan sets `is_in_worker_function`.
 */
static bool has_checked_plan, is_in_worker_function;
static void *classes;
/*
 * Any change of a relation invalidates the cached sharding classes (sharded, reference or unsharded) of all tables,
 * because a partitioned table's class depends on its partitions.
 */
static uint64_t generation = 1;
static permission_check next_check;
static ExecutorStart_hook_type next_executor;
static object_access_hook_type next_object;
static ProcessUtility_hook_type next_utility;

/*
 * Returns true inside the SQL function strata_shards.change_quietly. Strata uses that function to copy rows from other
 * shards, and to delete rows that this shard no longer owns.
 */
static bool is_maintaining(void)
{
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	return SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA && (security & SECURITY_NOFORCE_RLS) != 0;
}

/*
 * Show hook of the setting strata.buckets. Returns the shard key buckets whose rows the session may write, as an
 * int4range, or an empty string if it may write all rows.
 */
static const char *show_buckets(void)
{
	static char text[16];
	if (!is_open || is_maintaining())
		return "";
	bool has_key = key_bucket >= first_bucket && key_bucket < end_bucket;
	if (allowed == NO_KEY || (allowed == ONE_KEY && !has_key))
		return "empty";
	snprintf(text, sizeof text, "[%hu,%hu)", (uint16_t)(allowed == ONE_KEY ? key_bucket : first_bucket),
	         (uint16_t)(allowed == ONE_KEY ? key_bucket + 1 : end_bucket));
	return text;
}

static enum table_class find_class(Oid relation)
{
	Oid own_schema = get_namespace_oid("strata_shards", true);
	/*
	 * Apply no shard checks to the relation unless the database has the table strata_shards.revision_2. That table's
	 * existence shows that Strata has installed the triggers that check whether each row belongs to this shard.
	 */
	if (own_schema == 0 || get_relname_relid("revision_2", own_schema) == 0 ||
	    get_rel_namespace(relation) == own_schema)
		return UNGUARDED;
	char kind = get_rel_relkind(relation);
	if (kind == RELKIND_PARTITIONED_TABLE) {
		List *members = find_all_inheritors(relation, NoLock, NULL);
		for (int i = 0; i < members->length; i++)
			if (get_rel_relkind(*ListCell_oid_value(&members->elements[i])) == RELKIND_RELATION)
				return find_class(*ListCell_oid_value(&members->elements[i]));
	}
	if (kind != RELKIND_RELATION && kind != RELKIND_MATVIEW)
		return UNGUARDED;
	if (get_trigger_oid(relation, "strata_guard_insert", true) != 0)
		return SHARDED;
	if (get_trigger_oid(relation, "strata_reference", true) != 0)
		return REFERENCE;
	return getExtensionOfObject(RelationRelationId, relation) != 0 ? OF_EXTENSION : UNSHARDED;
}

static int find_key_column(Oid relation)
{
	char name[32];
	for (int number = 1; get_attname(relation, (int16_t)number, true) != NULL; number++) {
		snprintf(name, sizeof name, "strata_guard_key_%d", number);
		if (get_trigger_oid(relation, name, true) != 0)
			return number;
	}
	return 0;
}

static void on_invalidation(Datum argument, Oid relation)
{
	(void)argument, (void)relation;
	generation++;
}

static void watch_relations(void)
{
	if (classes != NULL)
		return;
	classes = create_oid_table("strata table classes", sizeof(struct classified));
	CacheRegisterRelcacheCallback(on_invalidation, 0);
}

static struct classified classify(Oid relation)
{
	watch_relations();
	struct classified *known = hash_search(classes, &relation, HASH_FIND, NULL);
	if (known != NULL && known->generation == generation)
		return *known;
	/*
	 * Record `generation` before the catalog lookups below. They can process invalidations and advance it, and the new
	 * cache entry must then count as stale.
	 */
	struct classified found = {.relation = relation, .generation = generation};
	found.class = find_class(relation);
	found.key_column = found.class == SHARDED ? find_key_column(relation) : 0;
	*(struct classified *)hash_search(classes, &relation, HASH_ENTER, NULL) = found;
	return found;
}

static bool is_guarding(void) { return !(is_defining && allowed == ANY_DATA) && !is_maintaining(); }

bool guard_is_checking(void) { return is_guarding(); }

enum table_class guard_class_of(Oid relation)
{
	return relation >= FirstNormalObjectId ? classify(relation).class : UNGUARDED;
}

static bool requires_key(void)
{
	const char *value = GetConfigOption(REQUIRE_KEY, true, false);
	return value == NULL || strcmp(value, "off") != 0;
}

static uint64_t depth_bit(void) { return 1ull << ((unsigned)pg_trigger_depth(NULL) % 64); }

static bool has_home_data(void)
{
	return is_home && allowed != ONE_KEY && allowed != OWN_KEYS && unconfined != OWN_KEYS;
}

/*
 * Raises an error that rejects the statement. `format` is a printf format for the message. If `relation` is given, the
 * format's arguments are the relation's schema and name.
 */
static void reject(const char *format, Oid relation, const char *hint)
{
	/*
	 * First check whether the schema has changed. If the router used an outdated schema, it might have restricted the
	 * statement wrongly. The executor hook does the same check, but COPY bypasses that hook.
	 */
	shard_check_schema();
	const char *schema = get_namespace_name(get_rel_namespace(relation)), *name = get_rel_name(relation);
	errstart(ERROR, NULL);
	errcode(ERRCODE_FEATURE_NOT_SUPPORTED);
	errmsg(format, schema, name);
	errhint("%s", hint);
	errfinish(__FILE__, __LINE__, __func__);
}

/*
 * Rejects access to a table if this shard may lack the rows that the statement needs. Postgres' own foreign key queries
 * are mostly exempt, because a sharded schema allows only foreign keys that can be checked within one shard.
 */
static void check_table(Oid relation, bool writes, bool is_of_foreign_key)
{
	enum table_class class = classify(relation).class;
	if (class == SHARDED && is_in_worker_function && requires_key())
		reject("ST-S009: a function uses sharded table %s.%s in a parallel worker", relation,
		       "Mark the function as PARALLEL RESTRICTED.");
	if (class == SHARDED && allowed == NO_KEY && (writes || !is_of_foreign_key))
		reject("ST-S009: a function uses sharded table %s.%s in a statement without a shard key", relation,
		       "Use the sharded table in a statement of its own.");
	if (is_of_foreign_key || has_home_data())
		return;
	/*
	 * The home shard's data is not available to this statement. So reject any use of an unsharded table, and writes to
	 * an extension's table. Reading an extension's table is allowed, because the extension's script has inserted the
	 * same rows on each shard.
	 */
	if (class == UNSHARDED || (class == OF_EXTENSION && writes))
		reject("ST-S006: a function uses table %s.%s, which belongs to the home shard, in a statement on sharded rows",
		       relation, "Shard the table, or use it in a statement of its own.");
	/*
	 * Reject a function's write to a reference table if the write might reach only this shard's copy. That is the case
	 * inside a trigger, and in a statement for one shard key. Allow other writes, because they can come from the
	 * client's own statement, which the router repeats on each shard.
	 */
	if (class == REFERENCE && writes && (allowed == ONE_KEY || (int)pg_trigger_depth(NULL) > 0))
		reject("ST-S007: a function writes reference table %s.%s on only one shard", relation,
		       "Write the reference table in a statement of its own.");
}

static void note_lock(Oid relation, int mode)
{
	enum table_class class = mode >= RowShareLock ? guard_class_of(relation) : UNGUARDED;
	if (class != UNGUARDED)
		commits_note_change();
	if (class == REFERENCE && mode == RowShareLock)
		relay_watch_rows();
}

/*
 * Permission hook that checks each table of a statement against what this shard may access. Postgres calls it for each
 * execution of a plan and for COPY, after expanding views and inlined functions.
 */
static bool on_permission_check(List *range_table, uintptr_t second, uintptr_t third)
{
	bool is_of_foreign_key = is_foreign_key_query, reports = (uint8_t)(server_major() >= 16 ? third : second) != 0;
	is_foreign_key_query = false;
	/*
	 * Check the tables of parallel workers too. A worker gets only the shard's default restrictions. The tighter ones
	 * that the router sets for one statement (the ACCESS message) reach only the leader process.
	 */
	bool is_guarded = (is_open || ParallelWorkerNumber >= 0) && is_guarding();
	is_in_worker_function = ParallelWorkerNumber >= 0 && has_checked_plan;
	has_checked_plan = true;
	commits_check();
	for (int i = 0; (is_open || is_guarded) && reports && range_table != NULL && i < range_table->length; i++) {
		const void *entry = list_nth(range_table, i);
		Oid relation = *RangeTblEntry_rtekind(entry) == RTE_RELATION ? *RangeTblEntry_relid(entry) : 0;
		if (is_open)
			note_lock(relation, *RangeTblEntry_rellockmode(entry));
		if (is_guarded && relation >= FirstNormalObjectId)
			check_table(relation, *RangeTblEntry_rellockmode(entry) >= RowExclusiveLock, is_of_foreign_key);
	}
	return next_check == NULL || next_check(range_table, second, third);
}

/*
 * Detects the internal queries with which Postgres enforces foreign keys. Only those run through SPI with triggers
 * skipped (utils/adt/ri_triggers.c).
 */
static void on_executor(void *query, int flags)
{
	bool skips_triggers = (flags & EXEC_FLAG_SKIP_TRIGGERS()) != 0;
	is_foreign_key_query = skips_triggers && *DestReceiver_mydest(*QueryDesc_dest(query)) == DestSPI;
	foreign_key_depths = is_foreign_key_query ? foreign_key_depths | depth_bit() : foreign_key_depths & ~depth_bit();
	next_executor(query, flags);
}

/*
 * Rejects DDL inside a function, because it would run on only one shard. It is allowed if the client's own statement is
 * DDL, which runs on all shards. A top-level CALL counts as DDL, because the only procedure that the router accepts is
 * strata_shards.declare.
 */
static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	int tag = CreateCommandTag(planned);
	bool defines = GetCommandLogLevel(planned) == LOGSTMT_DDL || tag == GetCommandTagEnum("TRUNCATE TABLE");
	if (defines)
		commits_note_change();
	if (context == PROCESS_UTILITY_TOPLEVEL)
		is_defining = defines || tag == GetCommandTagEnum("CALL");
	else if (defines && !is_defining && GetUserId() != BOOTSTRAP_SUPERUSERID)
		reject("ST-S011: a function runs DDL or TRUNCATE on only one shard", 0, "Run it as a statement of its own.");
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
}

bool guard_has_id_columns(void) { return has_id_columns; }

/*
 * The first ID column creates the marker table strata_shards.id_columns (sharding/database/guards.sql). Creating it
 * advances `generation`, so the catalog is searched again only after a relation has changed.
 */
static void find_id_columns(void)
{
	static uint64_t searched_generation;
	if (has_id_columns || searched_generation == generation)
		return;
	uint64_t searched = generation;
	Oid own_schema = get_namespace_oid("strata_shards", true);
	has_id_columns = own_schema != 0 && get_relname_relid("id_columns", own_schema) != 0;
	searched_generation = searched;
}

/*
 * Large objects exist only on the home shard. This hook rejects creating or removing one in a statement that is not
 * allowed to access the home shard's unsharded data. Other uses of large objects are not checked, because Postgres'
 * object access hook does not report them.
 *
 * In a database with ID columns, the hook also rejects setval() in a function. After it, a sequence could repeat an ID
 * that another shard has.
 */
static void on_object(int event, Oid catalog, Oid object, int part, void *argument)
{
	if (catalog == LargeObjectRelationId && !is_defining && !has_home_data())
		reject("ST-S006: a function uses large objects, which belong to the home shard, in a statement on sharded rows",
		       0, "Store the data in a column of type bytea.");
	if (event == OAT_FUNCTION_EXECUTE)
		find_id_columns();
	bool is_setval = object == F_SETVAL_REGCLASS_INT8 || object == F_SETVAL_REGCLASS_INT8_BOOL;
	if (event == OAT_FUNCTION_EXECUTE && is_setval && has_id_columns && GetUserId() != BOOTSTRAP_SUPERUSERID)
		reject("ST-S014: a function calls setval", 0, "Let the sequence advance by itself, or use ALTER SEQUENCE.");
	if (next_object != NULL)
		next_object(event, catalog, object, part, argument);
}

void guard_load(bool is_home_shard)
{
	is_home = is_home_shard;
	next_check = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = on_permission_check;
}

void guard_define_setting(void)
{
	static char *unused;
	static bool unused_flag;
	DefineCustomBoolVariable(REQUIRE_KEY, "Rejects queries of functions that do not name the shard key.", NULL,
	                         &unused_flag, true, PGC_USERSET, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("strata.buckets", "The buckets whose rows the statement may write.", NULL, &unused, "",
	                           PGC_INTERNAL, GUC_NO_SHOW_ALL, NULL, NULL, show_buckets);
}

void guard_open(void)
{
	is_open = true;
	watch_relations();
	next_executor = ExecutorStart_hook != NULL ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_executor;
	next_object = object_access_hook;
	object_access_hook = on_object;
	next_utility = hook_utility(on_utility);
	keys_open();
}

bool guard_is_open(void) { return is_open; }

bool guard_has_home_data(void) { return has_home_data() || !is_guarding(); }

int guard_key_column(Oid relation) { return relation >= FirstNormalObjectId ? classify(relation).key_column : 0; }

void guard_check_scan(Oid relation, int bucket)
{
	if (!is_guarding() || (foreign_key_depths & depth_bit()) != 0)
		return;
	bool is_allowed = allowed == ONE_KEY ? bucket == key_bucket : bucket >= first_bucket && bucket < end_bucket;
	if (bucket != NO_BUCKET && !is_allowed)
		reject("ST-S002: a function uses rows of table %s.%s with another shard key than the statement", relation,
		       "Send one statement for each key.");
	if (bucket == NO_BUCKET && requires_key())
		reject("ST-S001: a function uses table %s.%s without a condition on its shard key", relation,
		       "Compare the key with a variable or a parameter in the function's query.");
}

bool guard_has_several_keys(void) { return (allowed == ANY_DATA || allowed == OWN_KEYS) && !is_maintaining(); }

void guard_confine(Oid relation, int bucket)
{
	bool is_sharded = classify(relation).class == SHARDED;
	/*
	 * During DDL, such as an extension's script, leave the triggers of unsharded and reference tables unrestricted. DDL
	 * runs on every shard, so those triggers fire on every shard too.
	 */
	if (!is_sharded && is_defining)
		return;
	unconfined = allowed;
	allowed = is_sharded ? ONE_KEY : NO_KEY;
	key_bucket = bucket;
}

void guard_end_confinement(void)
{
	if (unconfined != ONE_KEY)
		allowed = unconfined;
	unconfined = ONE_KEY;
}

void guard_check_new_row(Oid relation, int bucket)
{
	if (bucket != key_bucket)
		reject("ST-S002: a function gives a new row of table %s.%s another shard key", relation,
		       "Send the row with its final key.");
}

void guard_set_buckets(int first, int end)
{
	first_bucket = first;
	end_bucket = end;
}

void guard_set_access(const char *payload)
{
	uint16_t bucket;
	memcpy(&bucket, payload + 1, sizeof bucket);
	allowed = (enum access)payload[0];
	key_bucket = bucket;
	if (is_open)
		commits_begin_exchange(allowed == ONE_KEY ? bucket : NO_BUCKET);
}

void guard_end_exchange(void)
{
	allowed = ANY_DATA;
	unconfined = ONE_KEY;
	is_defining = is_foreign_key_query = false;
	commits_end_exchange();
}
