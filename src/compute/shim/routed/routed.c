/*
 * A client of a sharded database has one session, but a backend on each shard. The files of this directory report what
 * a statement has changed in its backend, and the router (proxy/router/session/) passes that on to the others.
 *
 * Their private messages have the kind ROUTED, and begin with an enum topic. Numbers are little-endian.
 *
 *   EXCHANGE  struct exchange. The router sends it before each exchange, except a single read outside a transaction.
 *             If it has an age instead of a time, the shim responds with the i64 time.
 *   TIMEOUTS  The i32 milliseconds of the statement, idle in transaction, idle session and transaction timeouts.
 *             It precedes each ReadyForQuery, unless all are 0.
 */
#include <string.h>

#include "routed.h"

/* The type of ExecutorRun_hook. From Postgres 18 on, the last argument does not exist, and is passed on unused. */
typedef void (*run_hook)(void *query, int direction, uint64_t count, uintptr_t once);

enum { HAS_TIME = 1, HAS_AGE = 2, IS_COMMITTING = 4 };

static struct __attribute__((packed)) exchange {
	uint8_t flags;
	/* When the client's statement began, or with HAS_AGE, how many microseconds ago. */
	int64_t time;
	/* By how many microseconds the transaction is older than the statement. */
	int64_t lead_us;
} exchange;
static bool is_announced, was_ever_announced;
/* True if the exchange has run a statement whose effect on settings comes only when it has ended. */
static bool restores_settings;
static ExecutorStart_hook_type next_start;
static run_hook next_run;
static ProcessUtility_hook_type next_utility;
static object_access_hook_type next_access;

void routed_send(enum topic topic, const void *payload, size_t length)
{
	static struct bytes message;
	message.length = 0;
	bytes_add(&message, &(char){(char)topic}, 1);
	bytes_add(&message, payload, length);
	channel_send(ROUTED, message.data, message.length);
}

bool routed_is_announced(void) { return is_announced; }

void routed_reject(const char *message, const char *hint)
{
	errstart(ERROR, NULL);
	errcode(ERRCODE_FEATURE_NOT_SUPPORTED);
	errmsg("%s", message);
	errhint("%s", hint);
	errfinish(__FILE__, __LINE__, __func__);
	__builtin_unreachable();
}

void add_string(struct bytes *to, const char *text) { bytes_add(to, text, strlen(text) + 1); }

const NullableDatum *arguments_of(void *call) { return (void *)((char *)call + CALL_ARGUMENTS_OFFSET); }

static void begin_exchange(const char *payload)
{
	memcpy(&exchange, payload, sizeof exchange);
	is_announced = was_ever_announced = true;
	draws_begin_exchange();
	seed_begin_exchange();
	if (exchange.flags & HAS_AGE) {
		int64_t time = exchange.time = GetCurrentTimestamp() - exchange.time;
		routed_send(ABOUT_EXCHANGE, &time, sizeof time);
	}
}

void routed_receive(const char *payload, size_t length)
{
	if (!guard_is_open())
		return;
	if (payload[0] == ABOUT_EXCHANGE)
		begin_exchange(payload + 1);
	else if (payload[0] == ABOUT_SETTINGS)
		changes_apply(payload + 1, length - 1);
	else if (payload[0] == ABOUT_SEED)
		seed_apply(payload + 1);
}

int64_t routed_transaction_time(void)
{
	return exchange.flags & (HAS_TIME | HAS_AGE) && IsTransactionState() ? exchange.time - exchange.lead_us : 0;
}

static void stop_timer(int timeout)
{
	if (get_timeout_active(timeout))
		disable_timeout(timeout, false);
}

/* Postgres sets the statement's time and starts its timer for each message, so this runs whenever execution begins. */
static void adjust_clocks(void)
{
	if (!is_announced)
		return;
	int64_t started = GetCurrentTransactionStartTimestamp();
	if (exchange.flags & (HAS_TIME | HAS_AGE))
		SetParallelStartTimestamps(started, exchange.time > started ? exchange.time : started);
	/* statement_timeout does not apply to a commit. */
	if (exchange.flags & IS_COMMITTING)
		stop_timer(STATEMENT_TIMEOUT);
}

static void on_start(void *query, int flags)
{
	adjust_clocks();
	next_start(query, flags);
}

static void on_run(void *query, int direction, uint64_t count, uintptr_t once)
{
	adjust_clocks();
	next_run(query, direction, count, once);
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	const char *tag = GetCommandTagName(CreateCommandTag(planned));
	bool is_top = context == PROCESS_UTILITY_TOPLEVEL, sets = strcmp(tag, "SET") == 0 || strcmp(tag, "RESET") == 0;
	adjust_clocks();
	if (is_announced && !is_top && effects_take(planned, query))
		return;
	/* The router itself repeats SET and ROLLBACK TO on the other shards, so their changes are not reported. */
	if (is_announced && is_top && sets)
		changes_report();
	if (sets)
		changes_watch();
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
	if (is_top && sets)
		changes_skip();
	restores_settings |= strcmp(tag, "ROLLBACK") == 0;
	if (is_announced && (strcmp(tag, "DISCARD SEQUENCES") == 0 || strcmp(tag, "DISCARD ALL") == 0))
		routed_send(ABOUT_DISCARDED_DRAWS, NULL, 0);
}

static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	/* A function of an extension can change a setting without set_config. */
	if (access == OAT_FUNCTION_EXECUTE && (object == F_SET_CONFIG || object >= FirstNormalObjectId))
		changes_watch();
	if (next_access != NULL)
		next_access(access, catalog, object, part, argument);
}

/* Deferred triggers have run before these events. */
static void on_transaction(int event, void *argument)
{
	(void)argument;
	if (!is_announced || pq_is_reading_msg() || (event != XACT_EVENT_PRE_COMMIT && event != XACT_EVENT_PRE_PREPARE))
		return;
	changes_check_size();
	effects_before_commit();
	draws_report();
	if (event == XACT_EVENT_PRE_PREPARE)
		changes_report();
}

void routed_change_client(void)
{
	is_announced = false;
	exchange.flags = 0;
}

void routed_end_exchange(char status)
{
	if (is_announced) {
		if (status == 'T' && restores_settings)
			changes_skip();
		else if (status == 'T')
			changes_report();
		draws_report();
		effects_report(status == 'I');
		seed_report();
	}
	is_announced = restores_settings = false;
	if (status == 'I') {
		changes_end_transaction();
		exchange.flags = 0;
	}
}

void routed_hand_over_timeouts(void)
{
	int32_t timeouts[] = {StatementTimeout, IdleInTransactionSessionTimeout, IdleSessionTimeout,
	                      &TransactionTimeout == NULL ? 0 : TransactionTimeout};
	if ((timeouts[0] | timeouts[1] | timeouts[2] | timeouts[3]) == 0)
		return;
	routed_send(ABOUT_TIMEOUTS, timeouts, sizeof timeouts);
	/* Only the router knows whether the session is idle on all shards. */
	if (!was_ever_announced)
		return;
	stop_timer(IDLE_IN_TRANSACTION_SESSION_TIMEOUT);
	stop_timer(IDLE_SESSION_TIMEOUT());
	IdleInTransactionSessionTimeoutPending = IdleSessionTimeoutPending = false;
}

void routed_open(bool is_home)
{
	next_start = ExecutorStart_hook != NULL ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_start;
	next_run = ExecutorRun_hook != NULL ? ExecutorRun_hook : (void *)standard_ExecutorRun;
	ExecutorRun_hook = on_run;
	next_utility = hook_utility(on_utility);
	next_access = object_access_hook;
	object_access_hook = on_access;
	RegisterXactCallback(on_transaction, NULL);
	draws_open();
	seed_open();
	effects_open(is_home);
}
