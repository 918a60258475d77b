/*
 * Reports what the pool needs in order to forward writes from a read replica to the primary (proxy/pool/forwarding.ts).
 * This runs only in the pooled backends of forwarding clients, so any other session on a replica is a stock standby
 * session.
 *
 * A *refusal* is an error that only a standby raises. The statement then belongs on the primary, so no exception
 * handler may recover from the error. The shim cancels each handler that catches it, until the error reaches the
 * client. The shim also refuses advisory locks, which would exclude no session of the primary.
 *
 * A transaction is *movable* while it has done nothing but set its characteristics, settings and savepoints. The pool
 * can then restart it on the primary, by replaying the statements that Postgres has executed.
 *
 * Reports (channel.c):
 *
 *   REFUSED   before the ErrorResponse of a refusal: u8, 1 if the backend has contacted another server since its
 *             last ReadyForQuery. No rollback undoes that, so the statement must not run again.
 *   BEGUN     on a standby, before ReadyForQuery in a transaction: its statements, each ending in a zero byte, in
 *             the client's encoding; empty if it is not movable
 *   POSITION  before ReadyForQuery outside a transaction: u64 LSN, little-endian. On a primary, everything that the
 *             session has written or seen durably is below it. On a standby, it is the end of the replayed WAL.
 */
#include <signal.h>
#include <stdio.h>
#include <string.h>

#include "hooks.h"
#include "session.h"

#define REFUSED 'r'
#define BEGUN 'b'
#define POSITION 'w'
/* The startup parameter with which the pool enables write forwarding for a backend. */
#define FORWARDS "strata.pool_forwards"
#define STATEMENTS_BYTES_MAX (16 * 1024)
#define LOCK_FUNCTIONS_MAX 32

static const char *const isolation_levels[] = {"READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"};

static bool is_forwarding, is_standby;
static ProcessUtility_hook_type next_utility;
static void (*next_executor)(void *query, int flags);
static object_access_hook_type next_access;
static GucBoolCheckHook check_read_only;
/* The functions that take an advisory lock. */
static Oid lock_functions[LOCK_FUNCTIONS_MAX];
static int lock_function_count;
static struct {
	int begin, start, commit, rollback, savepoint, release, set, reset, set_constraints, show;
} tags;

/*
 * An error that Postgres raised only because it is a standby, such as the rejection of a write. It is stored here until
 * it has been sent to the client. `code` is 0 if no such error is pending.
 */
static struct {
	int code;
	char message[256];
} refusal;
/*
 * Set when the shim knows that Postgres is about to raise an error only because it is a standby. That error is then
 * treated as a reason to forward the statement to the primary.
 */
static bool expects_refusal;
static bool has_outside_effects;

/*
 * The state of the current transaction that write forwarding needs. On a standby, Postgres marks every transaction
 * read-only, so the shim itself tracks whether the user asked for READ ONLY. If a function sets that mode, the shim
 * treats it as unknown from then on. The reason is that a function's SET clause can revert the mode without calling any
 * hook.
 */
struct transaction {
	bool is_started, is_immovable, is_mode_unknown;
	/*
	 * The transaction nesting level at which the user set READ ONLY, where 1 is the top level. 0 if the user has not
	 * set it.
	 */
	int read_only_level;
};
static struct transaction transaction;
static struct bytes statements;
/*
 * Carries a transaction's characteristics across COMMIT AND CHAIN or ROLLBACK AND CHAIN. `chained` is the state of the
 * transaction that is about to start. `chained_begin` is a BEGIN statement that would start an equivalent transaction.
 */
static struct transaction chained;
static char chained_begin[96];
/*
 * True while a BEGIN or SET statement is running. This tells the shim who changed the transaction's read-only mode: a
 * change at any other time comes from a function.
 */
static bool is_setting;
/* True if a transaction has ended since the pool last received the session's state. */
static bool has_ended;

static void start_transaction(void)
{
	if (!transaction.is_started)
		transaction = (struct transaction){.is_started = true, .read_only_level = DefaultXactReadOnly};
}

static bool is_read_only(void)
{
	start_transaction();
	return transaction.read_only_level > 0 && !transaction.is_mode_unknown;
}

static void end_transaction(void)
{
	has_ended |= transaction.is_started;
	transaction = chained;
	chained = (struct transaction){0};
	statements.length = 0;
	if (transaction.is_started)
		bytes_add(&statements, chained_begin, strlen(chained_begin) + 1);
}

static bool is_refusal(const ErrorData *error)
{
	static const char *const phrases[] = {"during recovery", "recovery is in progress", "while in recovery",
	                                      "in a hot standby"};
	/*
	 * Choose the text in which to search for `phrases`. Normally that is the error's untranslated format string. For an
	 * error from a setting's check hook it is the formatted message, because the format string lacks the hook's text.
	 */
	bool is_of_setting = error->funcname != NULL && strstr(error->funcname, "_check_hook") != NULL;
	const char *text = is_of_setting ? error->message : error->message_id;
	for (size_t i = 0; text != NULL && i < sizeof phrases / sizeof *phrases; i++)
		if (strstr(text, phrases[i]) != NULL)
			return true;
	return error->sqlerrcode == ERRCODE_READ_ONLY_SQL_TRANSACTION && !is_read_only();
}

static void note_refusal(void)
{
	void *error_memory = CurrentMemoryContext;
	CurrentMemoryContext = TopMemoryContext;
	ErrorData *error = CopyErrorData();
	CurrentMemoryContext = error_memory;
	if (error->elevel == ERROR && (expects_refusal || is_refusal(error))) {
		refusal.code = error->sqlerrcode;
		snprintf(refusal.message, sizeof refusal.message, "%s", error->message == NULL ? "" : error->message);
	}
	FreeErrorData(error);
}

/* Postgres calls this hook for every error or notice that it raises, before any exception handler sees it. */
static void on_message(void *argument)
{
	(void)argument;
	int code = geterrcode();
	if (refusal.code != 0 && code == ERRCODE_QUERY_CANCELED) {
		errcode(refusal.code);
		errmsg("%s", refusal.message);
	} else if (expects_refusal || code == ERRCODE_READ_ONLY_SQL_TRANSACTION || code == ERRCODE_FEATURE_NOT_SUPPORTED ||
	           code == ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE || code == ERRCODE_INTERNAL_ERROR) {
		note_refusal();
	}
	expects_refusal = false;
	/*
	 * An error that only a standby raises must reach the pool, so that it can forward the statement to the primary.
	 * Request a query cancel, which aborts any exception handler that catches the error. If no handler catches it,
	 * Postgres drops the cancel.
	 */
	if (refusal.code != 0 && geterrcode() == refusal.code)
		InterruptPending = QueryCancelPending = true;
}

static bool on_read_only(bool *value, void **extra, int source)
{
	if (!IsTransactionState())
		return check_read_only(value, extra, source);
	int level = GetCurrentTransactionNestLevel();
	if (!check_read_only(value, extra, source)) {
		/*
		 * Postgres has rejected an attempt to make the transaction READ WRITE. If a primary would have accepted it,
		 * mark the error as one that only a standby raises, so that the pool can forward the statement. A primary
		 * rejects it only in a read-only transaction that has taken a snapshot or entered a subtransaction.
		 */
		expects_refusal = !is_read_only() || (level == 1 && !FirstSnapshotSet);
		return false;
	}
	if (*value && !is_read_only()) {
		transaction.read_only_level = level;
		transaction.is_mode_unknown |= !is_setting;
	}
	return true;
}

static void on_transaction(int event, void *argument)
{
	(void)argument;
	/*
	 * Abort the commit if the transaction hit an error that only a standby raises, and that error never reached the
	 * client. This happens if an exception handler caught both the error and the query cancel that the shim sent after
	 * it.
	 */
	if (event == XACT_EVENT_PRE_COMMIT && refusal.code != 0)
		raise_error(ERROR, refusal.code, refusal.message);
	if (event == XACT_EVENT_COMMIT || event == XACT_EVENT_ABORT)
		end_transaction();
}

/*
 * When the subtransaction that set READ ONLY ends, clear the shim's record of that mode. Postgres restores the mode of
 * the parent transaction at that point.
 */
static void on_subtransaction(int event, uint32_t id, uint32_t parent, void *argument)
{
	(void)id, (void)parent, (void)argument;
	bool ends = event == SUBXACT_EVENT_COMMIT_SUB || event == SUBXACT_EVENT_ABORT_SUB;
	if (ends && transaction.read_only_level >= GetCurrentTransactionNestLevel())
		transaction.read_only_level = 0;
}

static void on_executor(void *query, int flags)
{
	start_transaction();
	transaction.is_immovable = true;
	next_executor(query, flags);
}

/* Postgres calls this when it prepares an expression, so the refusal normally precedes the statement's first row. */
static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	if (next_access != NULL)
		next_access(access, catalog, object, part, argument);
	for (int i = 0; access == OAT_FUNCTION_EXECUTE && i < lock_function_count; i++) {
		if (lock_functions[i] != object)
			continue;
		expects_refusal = true;
		raise_error(ERROR, ERRCODE_READ_ONLY_SQL_TRANSACTION,
		            "cannot take an advisory lock on a read replica that forwards writes");
	}
}

static void watch_advisory_locks(void)
{
	for (int i = 0; i < fmgr_nbuiltins && lock_function_count < LOCK_FUNCTIONS_MAX; i++) {
		const char *name = fmgr_builtins[i].funcName;
		if (strstr(name, "_advisory_") != NULL && strstr(name, "_unlock") == NULL)
			lock_functions[lock_function_count++] = fmgr_builtins[i].foid;
	}
	next_access = object_access_hook;
	object_access_hook = on_access;
}

static void prepare_chain(void)
{
	/*
	 * If the transaction has failed, treat its characteristics, such as READ ONLY, as unknown. The error has reverted
	 * some of them.
	 */
	bool is_failed = IsAbortedTransactionBlockState();
	bool is_unknown = is_failed || transaction.is_mode_unknown, was_read_only = !is_failed && is_read_only();
	chained = (struct transaction){.is_started = true,
	                               .is_immovable = is_unknown,
	                               .is_mode_unknown = is_unknown,
	                               .read_only_level = was_read_only};
	snprintf(chained_begin, sizeof chained_begin, "BEGIN ISOLATION LEVEL %s, READ %s, %sDEFERRABLE",
	         isolation_levels[XactIsoLevel], was_read_only ? "ONLY" : "WRITE", XactDeferrable ? "" : "NOT ");
	/*
	 * Reset the shim's transaction state here for a failed transaction. Postgres has already aborted it, and will call
	 * no further callback.
	 */
	if (is_failed && GetCurrentTransactionNestLevel() == 1)
		end_transaction();
}

static void add_statement(void *planned, const char *query, bool begins)
{
	const struct planned_utility utility = utility_of(planned);
	const char *text = query + (utility.location > 0 ? utility.location : 0);
	int length = utility.location >= 0 && utility.length > 0 ? utility.length : (int)strlen(text);
	if (statements.length + (size_t)length > STATEMENTS_BYTES_MAX) {
		transaction.is_immovable = true;
		return;
	}
	/*
	 * The pool replays the recorded statements on the primary, so the list must start with BEGIN. Add one if the
	 * transaction's first statement is not BEGIN. That happens with the query "SET ...; BEGIN", in which the SET is
	 * already part of the transaction.
	 */
	if (statements.length == 0 && !begins)
		bytes_add(&statements, "BEGIN", sizeof "BEGIN");
	const char *converted = pg_server_to_client(text, length);
	bytes_add(&statements, converted, converted == text ? (size_t)length : strlen(converted));
	bytes_add(&statements, "", 1);
}

static void note_statement(void *planned, const char *query, int tag)
{
	const TransactionStmt *statement = utility_of(planned).statement;
	if (tag == tags.commit || (tag == tags.rollback && statement->kind != TRANS_STMT_ROLLBACK_TO)) {
		if (statement->chain)
			prepare_chain();
		return;
	}
	start_transaction();
	bool begins = tag == tags.begin || tag == tags.start;
	is_setting = begins || tag == tags.set;
	if (is_setting || tag == tags.reset || tag == tags.set_constraints || tag == tags.savepoint ||
	    tag == tags.release || tag == tags.rollback)
		add_statement(planned, query, begins);
	else if (tag != tags.show)
		transaction.is_immovable = true;
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	bool had_snapshot = FirstSnapshotSet;
	if (context == PROCESS_UTILITY_TOPLEVEL)
		note_statement(planned, query, CreateCommandTag(planned));
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
	is_setting = false;
	/*
	 * A transaction cannot move to the primary after SET TRANSACTION SNAPSHOT has imported a snapshot of this server.
	 */
	if (!had_snapshot && FirstSnapshotSet)
		transaction.is_immovable = true;
}

static void report_position(void)
{
	uint64_t lsn = is_standby ? GetXLogReplayRecPtr(NULL) : GetFlushRecPtr(NULL);
	/*
	 * The LSN reported to the pool must cover the session's last commit, which is not flushed yet if it was
	 * asynchronous.
	 */
	if (XactLastCommitEnd > lsn)
		lsn = XactLastCommitEnd;
	channel_send(POSITION, &lsn, sizeof lsn);
}

static void report_begun(bool is_failed)
{
	/*
	 * Do not let the pool restart this transaction on the primary if it has failed, or if an earlier transaction left
	 * session state that the pool does not know. The primary would lack that state.
	 */
	transaction.is_immovable |= is_failed || (has_ended && session_has_unreported_state());
	has_ended &= transaction.is_immovable;
	channel_send(BEGUN, statements.data, transaction.is_immovable ? 0 : statements.length);
}

void forward_reset(void)
{
	chained = (struct transaction){0};
	end_transaction();
	has_ended = false;
}

void forward_before_message(char type, const char *body)
{
	static ErrorContextCallback callback = {.callback = on_message};
	if (!is_forwarding)
		return;
	if (type == 'E') {
		if (refusal.code != 0)
			channel_send(REFUSED, &has_outside_effects, 1);
		refusal.code = 0;
		is_setting = false;
		chained = (struct transaction){0};
	} else if (type == 'V') {
		/*
		 * A fast-path function call bypasses the executor hooks, so record here that its transaction can no longer be
		 * restarted on the primary.
		 */
		start_transaction();
		transaction.is_immovable = true;
	} else if (type == 'Z' && body[0] == 'I') {
		forward_reset();
		report_position();
	} else if (type == 'Z' && is_standby) {
		report_begun(body[0] == 'E');
	}
	if (type == 'Z')
		has_outside_effects = false;
	/*
	 * Reinstall the shim's error context callback, because Postgres empties the error context stack after each error.
	 */
	if (type == 'Z' && is_standby)
		error_context_stack = &callback;
}

void forward_note_socket_use(int fd)
{
	if (is_standby && fd != MyProcPort->sock)
		has_outside_effects = true;
}

bool forward_is_open(void) { return is_forwarding; }

bool forward_is_refusing(void) { return refusal.code != 0; }

void forward_open(void)
{
	is_forwarding = GetConfigOption(FORWARDS, true, false) != NULL;
	is_standby = is_forwarding && RecoveryInProgress();
	if (!is_standby)
		return;
	tags.begin = GetCommandTagEnum("BEGIN");
	tags.start = GetCommandTagEnum("START TRANSACTION");
	tags.commit = GetCommandTagEnum("COMMIT");
	tags.rollback = GetCommandTagEnum("ROLLBACK");
	tags.savepoint = GetCommandTagEnum("SAVEPOINT");
	tags.release = GetCommandTagEnum("RELEASE");
	tags.set = GetCommandTagEnum("SET");
	tags.reset = GetCommandTagEnum("RESET");
	tags.set_constraints = GetCommandTagEnum("SET CONSTRAINTS");
	tags.show = GetCommandTagEnum("SHOW");
	next_utility = hook_utility(on_utility);
	next_executor = ExecutorStart_hook != NULL ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_executor;
	check_read_only = settings_replace_check("transaction_read_only", on_read_only);
	watch_advisory_locks();
	RegisterXactCallback(on_transaction, NULL);
	RegisterSubXactCallback(on_subtransaction, NULL);
	forward_before_message('Z', "I");
}
