/*
 * Asks the router to take a lock on other shards, while the statement that needs it waits
 * (proxy/router/locks/relay.ts).
 *
 * - Advisory locks exist only on the home shard.
 * - LOCK in a function locks the table on every shard.
 * - FOR UPDATE locks every copy of a reference row, so FOR KEY SHARE and foreign keys need only their own copy. The two
 *   modes in between also lock the home shard's copy, as every write does.
 *
 * The home shard's lock always comes first, so that two clients cannot each get some of the copies.
 *
 * A RELAY request is JSON (proxy/router/locks/messages.ts). The response has the request's u32 ID, little-endian, and
 * then 't', 'f' or an ErrorResponse message.
 */
#include <stdio.h>
#include <string.h>

#include "locks.h"

/* The first key of Strata's own advisory locks, which each shard has (sharding/database/global-transactions.ts). */
#define OWN_LOCKS 0x53687264
#define ADVISORY_FUNCTIONS_MAX 32
#define HEADER_BYTES 5

typedef int (*tuple_lock_method)(void *table, void *place, void *snapshot, TupleTableSlot *row, uint32_t command,
                                 int mode, int policy, uint8_t flags, void *failure);
typedef bool (*tuple_fetch_method)(void *table, void *place, void *snapshot, TupleTableSlot *row);

static bool is_home, watches_rows;
/*
 * An exception block of a function releases its locks if it fails, so the router repeats it as a savepoint.
 * `base_level` is the nesting level outside such blocks, and the router knows those up to `relayed_depth`.
 */
static int base_level = 1, relayed_depth;
static FmgrBuiltin advisory_functions[ADVISORY_FUNCTIONS_MAX];
static tuple_lock_method lock_own_row;
static ProcessUtility_hook_type next_utility;

static char *json_string(const char *text)
{
	char *quoted = palloc(6 * strlen(text) + 3), *to = quoted;
	*to++ = '"';
	for (const unsigned char *at = (const unsigned char *)text; *at != '\0'; at++) {
		if (*at < ' ' || *at == '"' || *at == '\\')
			to += sprintf(to, "\\u%04x", *at);
		else
			*to++ = (char)*at;
	}
	strcpy(to, "\"");
	return quoted;
}

static char *json_name(Oid relation)
{
	const char *schema = get_namespace_name(get_rel_namespace(relation));
	return json_string(quote_qualified_identifier(schema, get_rel_name(relation)));
}

static void raise_response(const char *fields)
{
	errstart(ERROR, NULL);
	for (const char *at = fields; *at != '\0'; at += strlen(at) + 1) {
		if (*at == 'C')
			errcode(SQLSTATE(at[1], at[2], at[3], at[4], at[5]));
		else if (*at == 'M')
			errmsg("%s", pg_client_to_server(at + 1, (int)strlen(at + 1)));
		else if (*at == 'H')
			errhint("%s", pg_client_to_server(at + 1, (int)strlen(at + 1)));
	}
	errfinish(__FILE__, __LINE__, __func__);
}

/* Frees `fields`, because one query can ask for many rows. */
static bool ask(char *fields)
{
	static struct bytes answer;
	static uint32_t id;
	relayed_depth = GetCurrentTransactionNestLevel() - base_level;
	char *request = psprintf("{\"id\":%u,\"depth\":%d,\"timeoutMs\":%d,%s}", ++id, relayed_depth, LockTimeout, fields);
	channel_ask(RELAY, request, &answer);
	pfree(request);
	pfree(fields);
	/* Skip the response to a request whose wait was canceled. */
	while (memcmp(answer.data, &id, sizeof id) != 0)
		channel_ask(RELAY, "", &answer);
	const char *result = answer.data + sizeof id;
	if (*result == 'E')
		raise_response(result + HEADER_BYTES);
	commits_note_other_locks();
	commits_await();
	return *result == 't';
}

static void on_subtransaction(int event, uint32_t id, uint32_t parent, void *argument)
{
	(void)id, (void)parent, (void)argument;
	if (event != SUBXACT_EVENT_COMMIT_SUB && event != SUBXACT_EVENT_ABORT_SUB)
		return;
	int level = GetCurrentTransactionNestLevel(), depth = level - base_level;
	if (depth <= 0) {
		base_level = level - 1;
	} else if (depth <= relayed_depth) {
		char request[64];
		const char *kind = event == SUBXACT_EVENT_COMMIT_SUB ? "release" : "rollback";
		relayed_depth = depth - 1;
		snprintf(request, sizeof request, "{\"kind\":\"%s\",\"depth\":%d}", kind, depth);
		channel_send(RELAY, request, strlen(request));
		channel_flush();
	}
}

static Datum call_advisory(void *call)
{
	const NullableDatum *keys = (void *)((char *)call + CALL_ARGUMENTS_OFFSET);
	const FmgrBuiltin *function = advisory_functions;
	while (function->foid != ((FunctionCallInfoBaseData *)call)->flinfo->fn_oid) {
		if ((++function)->func == NULL)
			raise_error(ERROR, ERRCODE_FEATURE_NOT_SUPPORTED,
			            "ST-S011: call advisory lock functions by their own names");
	}
	if (!deadlock_knows_client() || (function->nargs == 2 && (int32_t)keys[0].value == OWN_LOCKS))
		return function->func(call);
	const char *list = "";
	if (function->nargs == 1)
		list = psprintf("\"%lld\"", (long long)keys[0].value);
	else if (function->nargs == 2)
		list = psprintf("\"%d\",\"%d\"", (int32_t)keys[0].value, (int32_t)keys[1].value);
	return ask(
	    psprintf("\"kind\":\"advisory\",\"end\":0,\"name\":\"%s\",\"keys\":[%s]", get_func_name(function->foid), list));
}

/* False for Strata's own work, which includes the locks that other shards have relayed to this one. */
static bool is_for_client(void)
{
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	/* The action of a foreign key sets the same flag, also for the triggers that it fires. */
	bool is_internal = (security & SECURITY_NOFORCE_RLS) != 0 && (int)pg_trigger_depth(NULL) < 2;
	return deadlock_knows_client() && user != BOOTSTRAP_SUPERUSERID && !is_internal;
}

/* Prints a row under the settings with which the other shards parse it (sharding/database/table-access.sql). */
static char *row_text(TupleTableSlot *row)
{
	static const char *const settings[][2] = {{"DateStyle", "ISO, YMD"},
	                                          {"IntervalStyle", "postgres"},
	                                          {"extra_float_digits", "3"},
	                                          {"lc_monetary", "C"},
	                                          {"search_path", "pg_catalog"}};
	int level = NewGUCNestLevel();
	for (size_t i = 0; i < sizeof settings / sizeof *settings; i++)
		set_config_option_ext(settings[i][0], settings[i][1], PGC_USERSET, PGC_S_SESSION, GetUserId(), GUC_ACTION_SAVE,
		                      true, ERROR, false);
	Datum value = ExecFetchSlotHeapTupleDatum(row);
	char *text = OidOutputFunctionCall(F_RECORD_OUT, value);
	pfree((void *)value);
	AtEOXact_GUC(true, level);
	return text;
}

static bool lock_other_rows(Oid relation, TupleTableSlot *row, int mode, int policy)
{
	int end = mode == LockTupleExclusive ? shard_hold_buckets() : 0;
	char *text = row_text(row), *quoted = json_string(text);
	char *fields = psprintf("\"kind\":\"row\",\"end\":%d,\"table\":%s,\"mode\":%d,\"policy\":%d,\"row\":%s", end,
	                        json_name(relation), mode, policy, quoted);
	pfree(text);
	pfree(quoted);
	return ask(fields);
}

static int lock_row(void *table, void *place, void *snapshot, TupleTableSlot *row, uint32_t command, int mode,
                    int policy, uint8_t flags, void *failure)
{
	Oid relation = *RelationData_rd_id(table);
	bool is_relayed = watches_rows && mode >= (is_home ? LockTupleExclusive : LockTupleShare) && is_for_client() &&
	                  guard_class_of(relation) == REFERENCE;
	tuple_fetch_method fetch = *TableAmRoutine_tuple_fetch_row_version(GetHeapamTableAmRoutine());
	if (is_relayed && !is_home && fetch(table, place, &SnapshotAnyData, row) &&
	    !lock_other_rows(relation, row, mode, policy))
		return TM_WouldBlock;
	int result = lock_own_row(table, place, snapshot, row, command, mode, policy, flags, failure);
	if (is_relayed && is_home && result == TM_Ok && !lock_other_rows(relation, row, mode, policy))
		return TM_WouldBlock;
	return result;
}

void relay_watch_rows(void)
{
	if (!is_for_client())
		return;
	watches_rows = true;
	if (lock_own_row == NULL)
		lock_own_row = replace_pointer(TableAmRoutine_tuple_lock(GetHeapamTableAmRoutine()), lock_row);
}

static void lock_other_tables(const LockStmt *statement)
{
	for (int i = 0; i < statement->relations->length; i++) {
		RangeVar *name = list_nth(statement->relations, i);
		Oid relation = RangeVarGetRelidExtended(name, NoLock, 0, NULL, NULL);
		enum table_class class = guard_class_of(relation);
		/* The weak modes conflict only with modes that are taken on every shard. */
		bool is_weak = statement->mode <= RowExclusiveLock;
		if (class == UNSHARDED ? is_home : is_weak && (class == SHARDED || class == REFERENCE))
			continue;
		ask(psprintf("\"kind\":\"table\",\"end\":%d,\"table\":%s,\"mode\":%d,\"policy\":%d,\"isOnly\":%s,\"role\":%s",
		             shard_hold_buckets(), json_name(relation), statement->mode,
		             statement->nowait ? LockWaitError : LockWaitBlock, name->inh ? "false" : "true",
		             json_string(GetUserNameFromId(GetUserId(), false))));
	}
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	bool is_lock = CreateCommandTag(planned) == GetCommandTagEnum("LOCK TABLE");
	bool is_relayed = is_lock && context != PROCESS_UTILITY_TOPLEVEL && is_for_client() && guard_is_checking();
	if (is_lock)
		commits_note_change();
	if (is_relayed && !is_home)
		lock_other_tables(utility_of(planned).statement);
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
	if (is_relayed && is_home)
		lock_other_tables(utility_of(planned).statement);
}

void relay_end_exchange(void)
{
	int level = GetCurrentTransactionNestLevel();
	base_level = level > 0 ? level : 1;
	relayed_depth = 0;
	watches_rows &= level > 0;
}

void relay_open(bool is_home_shard)
{
	is_home = is_home_shard;
	next_utility = hook_utility(on_utility);
	RegisterSubXactCallback(on_subtransaction, NULL);
	for (int i = 0, count = 0; !is_home && i < fmgr_nbuiltins && count < ADVISORY_FUNCTIONS_MAX - 1; i++) {
		if (strstr(fmgr_builtins[i].funcName, "_advisory_") == NULL)
			continue;
		advisory_functions[count] = fmgr_builtins[i];
		advisory_functions[count++].func = replace_pointer(&fmgr_builtins[i].func, call_advisory);
	}
}
