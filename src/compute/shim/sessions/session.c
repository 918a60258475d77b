/*
 * The state of a pooled session. The shim reads it from Postgres' own data structures, so it does not matter which
 * statement, function or trigger changed it.
 *
 * Before each ReadyForQuery outside a transaction, the shim compares the state with what the pool knows, and reports
 * the parts that differ (channel.c). The pool stores settings and sequence state with the client, without interpreting
 * them. State that cannot be moved pins the client to the backend.
 *
 * When a backend switches clients, the pool first sends RESTORE:
 *
 *   u32  length of the settings, little-endian; 0 means those that the backend had after login
 *   ...  settings (session-settings.c)
 *   ...  sequence state (session-sequences.c)
 *
 * The shim replaces the whole state, and acknowledges with an empty RESTORE. Statements that the pool has prepared
 * stay. If anything fails, the backend exits without executing what follows.
 *
 * RESTORE_SETTINGS replaces only the settings, for a pinned client that has changed its settings on another shard.
 *
 * ENDS_IDLE precedes the error of a backend that exits while it waits for input outside a transaction. It proves that
 * Postgres has executed nothing since its last ReadyForQuery, so the pool can send the unanswered messages elsewhere.
 */
#include <string.h>

#include "session.h"

/*
 * `initial_settings` are the session's settings right after login. They are empty unless a login event trigger has
 * changed some.
 */
static struct bytes initial_settings, known_settings, known_sequences, current;
static void *outer_memory;

void *create_oid_table(const char *name, size_t entry_size)
{
	HASHCTL options = {0};
	*HASHCTL_keysize(&options) = sizeof(Oid);
	*HASHCTL_entrysize(&options) = entry_size;
	return hash_create(name, 16, &options, HASH_ELEM | HASH_BLOBS);
}

/*
 * Searches for the memory context of Postgres' hash table `name`, up to `depth` levels below `parent`. Returns the
 * context's `ident` pointer, or NULL. This works because each backend-local hash table has its own context, whose
 * `ident` is the table's name (hash_create in dynahash.c).
 */
static const char *find_identifier(const MemoryContextData *parent, const char *name, int depth)
{
	for (const MemoryContextData *child = parent->firstchild; child != NULL; child = child->nextchild) {
		if (child->ident != NULL && strcmp(child->name, HASH_TABLE_CONTEXT) == 0 && strcmp(child->ident, name) == 0)
			return child->ident;
		const char *found = depth > 1 ? find_identifier(child, name, depth - 1) : NULL;
		if (found != NULL)
			return found;
	}
	return NULL;
}

static void *find_table_within(const char *name, int depth)
{
	/*
	 * A hash table's memory context points to the table's name, which Postgres stores directly after the table's
	 * header. To get from the name to the table, measure their distance once with a dummy table.
	 */
	static ptrdiff_t distance;
	if (distance == 0) {
		char *probe = create_oid_table("strata probe", sizeof(Oid));
		distance = find_identifier(TopMemoryContext, "strata probe", 1) - probe;
		hash_destroy(probe);
	}
	const char *identifier = find_identifier(TopMemoryContext, name, depth);
	return identifier == NULL ? NULL : (char *)identifier - distance;
}

void *find_table(const char *name) { return find_table_within(name, 1); }

void *require_table(const char *name)
{
	void *table = find_table_within(name, 2);
	if (table == NULL)
		raise_error(FATAL, ERRCODE_FEATURE_NOT_SUPPORTED,
		            "this build of Postgres cannot be pooled: use the direct connection string");
	return table;
}

void begin_own_transaction(void)
{
	outer_memory = CurrentMemoryContext;
	QueryCancelHoldoffCount++;
	/* The client's transaction timeout and isolation level must not apply to the shim's own transaction. */
	int timeout = &TransactionTimeout == NULL ? 0 : TransactionTimeout;
	if (timeout != 0)
		TransactionTimeout = 0;
	StartTransactionCommand();
	if (timeout != 0)
		TransactionTimeout = timeout;
	XactIsoLevel = XACT_READ_COMMITTED;
}

void commit_own_transaction(void)
{
	CommitTransactionCommand();
	QueryCancelHoldoffCount--;
	CurrentMemoryContext = outer_memory;
}

static void report_part(char kind, bool (*save)(struct bytes *), struct bytes *known, enum pin pin)
{
	bool is_carried = save(&current);
	pins_set(pin, !is_carried);
	if (!is_carried || bytes_equal(known, current.data, current.length))
		return;
	channel_send(kind, current.data, current.length);
	known->length = 0;
	bytes_add(known, current.data, current.length);
}

/*
 * Stops the idle_session_timeout timer, so that one client's timeout cannot end a pooled backend that other clients
 * share. Postgres starts this timer before ReadyForQuery and stops it after the next message, which may come from
 * another client. The timer should run only while a client is pinned to the backend. Other timers need no such
 * handling, because they end with their transaction.
 */
static void stop_idle_timer(void)
{
	if (get_timeout_active(IDLE_SESSION_TIMEOUT()))
		disable_timeout(IDLE_SESSION_TIMEOUT(), false);
	IdleSessionTimeoutPending = false;
}

/*
 * Reseeds random() for the pooled backend's next client. Seeds are fetched in batches, because one system call per seed
 * would cost more than the rest of switching clients.
 */
double session_reseed(void)
{
	static uint64_t random[64];
	static size_t left;
	if (left == 0) {
		if (!pg_strong_random(random, sizeof random))
			raise_error(FATAL, ERRCODE_CONNECTION_FAILURE, "could not generate a random seed for the next client");
		left = sizeof random / sizeof *random;
	}
	double seed = (double)(random[--left] >> 11) / (double)(1ull << 53);
	Datum argument;
	memcpy(&argument, &seed, sizeof argument);
	DirectFunctionCall1Coll(setseed, 0, argument);
	return seed;
}

/*
 * Handles the pool's RESTORE and RESTORE_SETTINGS messages, which install a client's session state. This runs while
 * Postgres is reading a message, so any error ends the session (pq_is_reading_msg in PostgresMain).
 */
static void restore(const char *payload, size_t length, bool is_whole)
{
	uint32_t sent_length;
	memcpy(&sent_length, payload, sizeof sent_length);
	const char *settings = sent_length == 0 ? initial_settings.data : payload + sizeof sent_length;
	size_t settings_length = sent_length == 0 ? initial_settings.length : sent_length;
	if (is_whole)
		stop_idle_timer();
	/*
	 * If the previous client was pinned to this backend, restore the settings even if they seem unchanged. That
	 * client's settings may have been too large to report, so `known_settings` may be stale.
	 */
	if ((is_whole && pins_clear()) || !bytes_equal(&known_settings, settings, settings_length)) {
		settings_restore(settings, settings_length);
		settings_save(&known_settings);
	}
	caches_change_client();
	if (is_whole) {
		sequences_restore(payload + sizeof sent_length + sent_length, length - sizeof sent_length - sent_length);
		sequences_save(&known_sequences);
		session_reseed();
		forward_reset();
		routed_change_client();
	}
	channel_send(RESTORE, NULL, 0);
}

bool session_has_unreported_state(void)
{
	return !settings_save(&current) || !bytes_equal(&known_settings, current.data, current.length) ||
	       pins_may_have_changed();
}

void session_open(void)
{
	stop_idle_timer();
	settings_open();
	caches_open();
	sequences_open();
	pins_open();
	if (!settings_save(&initial_settings))
		pins_retire();
	bytes_add(&known_settings, initial_settings.data, initial_settings.length);
	forward_open();
}

/*
 * Tells the pool, with the message ENDS_IDLE, that an idle backend is about to exit with an error. The pool then knows
 * that Postgres has executed none of the messages that are still unanswered. This holds because Postgres responds to
 * each executed message before it reads the next, and any error during a read is fatal.
 */
static void report_idle_end(char type, const char *body)
{
	static bool is_idle = true;
	/* Send ENDS_IDLE only to the plain connection pool. The shard router does not need it. */
	if (type == 'E' && is_idle && pq_is_reading_msg() && !guard_is_open())
		channel_send(ENDS_IDLE, NULL, 0);
	if (type != 'N' && type != 'A' && type != 'S')
		is_idle = type == 'Z' && body[0] == 'I';
}

/*
 * Ends the session if Postgres reports ReadyForQuery as idle although a transaction is still open. Postgres 18 and 19
 * do that if a client sends Execute, Query and Sync, in this order. If the session continued, the next statement would
 * fail and roll the transaction back. In a pool, that statement could belong to another client.
 */
static void require_no_transaction(void)
{
	if (IsTransactionState())
		raise_error(FATAL, ERRCODE_CONNECTION_FAILURE,
		            "Postgres did not commit at Sync, so the transaction was rolled back: send Sync before a Query");
}

void session_before_message(char type, const char *body)
{
	static bool is_parsing_locally;
	if (type == 'Z' && body[0] == 'I')
		require_no_transaction();
	report_idle_end(type, body);
	if (type == 'Z' && guard_is_open())
		routed_end_exchange(body[0]);
	shard_before_message(type, body);
	caches_before_message(type);
	/*
	 * Tell the pool before the transaction ends if the session has changed a setting that affects parsing. Check at
	 * each CommandComplete, and also at ParseComplete, because some statements send no CommandComplete. A shard can
	 * also get settings from the router after its last statement.
	 */
	bool may_have_received = type == 'Z' && body[0] == 'T' && guard_is_open();
	if ((type == 'C' || type == '1' || may_have_received) && settings_affect_parsing() && !is_parsing_locally) {
		is_parsing_locally = true;
		channel_send(PARSED_LOCALLY, NULL, 0);
	} else if (type == 'Z' && body[0] == 'I') {
		is_parsing_locally = false;
		stop_idle_timer();
		report_part(SETTINGS, settings_save, &known_settings, PIN_SETTINGS);
		report_part(SEQUENCES, sequences_save, &known_sequences, PIN_SEQUENCES);
		if (pins_report() && IdleSessionTimeout > 0)
			enable_timeout_after(IDLE_SESSION_TIMEOUT(), IdleSessionTimeout);
	}
	if (type == 'Z' && guard_is_open())
		routed_hand_over_timeouts();
	forward_before_message(type, body);
}

/*
 * Handles a message from the connection pool to the shim. An unexpected kind is the late response to a request whose
 * statement was canceled, and is ignored.
 */
void session_receive(char kind, const char *payload, size_t length)
{
	if (kind == RESTORE || kind == RESTORE_SETTINGS)
		restore(payload, length, kind == RESTORE);
	else if (kind == ROUTED)
		routed_receive(payload, length);
	else
		shard_receive(kind, payload);
}
