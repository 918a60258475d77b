/*
 * Records the statements and locks of users' sessions, for the rehearsal of a migration.
 *
 * A session is recorded if the file `recording` exists next to the data directory when the session logs in. Other
 * sessions get no hooks. All backends append to that file, one line of JSON per event and per write.
 * agent/recording/events.ts describes the events.
 *
 * A statement ends with the message that tells the client its result. That holds for both query protocols and for each
 * statement of a multi-statement string, and never for a statement inside a function.
 */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdarg.h>

#include "../pages/pages.h"
#include "hooks.h"
#include "lock-watch.h"
#include "session.h"

/* Must equal FILE_BYTES_MAX in agent/recording/recording.ts, which rejects a file that has reached it. */
#define FILE_BYTES_MAX (64 << 20)
#define TEXT_BYTES_MAX 4000
/* Reading a plan takes time, so a statement that runs a query for each row has only its first plans read. */
#define PLANS_MAX 100
/* JSON needs up to six bytes for a character. */
#define JSON_BYTES_MAX (6 * TEXT_BYTES_MAX + 1)

/*
 * Postgres' pending statistics counters for a relation. They include earlier transactions until the backend goes idle
 * and flushes its statistics.
 */
struct counts {
	int64_t scans, reads, rows, inserts;
};

struct relation {
	Oid oid;
	/* The relation's scan and row counts before the current statement. */
	struct counts before;
	/* Whether the current statement has locked the relation. `next_used` links all such relations. */
	bool is_used;
	struct relation *next_used;
	/* Whether the relation was locked exclusively since its file number was last recorded. Only then can it change. */
	bool may_have_new_file;
};

static char path[PATH_MAX + sizeof "/recording"];
static int file = -1;
static const PQcommMethods *next_output;
static ClientAuthentication_hook_type next_authentication;
static ProcessUtility_hook_type next_utility;
static ExecutorStart_hook_type next_executor;

static enum { LOGGING_IN, RECORDED, IGNORED } state;
static void *relations;
static struct relation *used;
/*
 * Whether the relations' statistics counters must be read again before the next statement, for example because the
 * backend was idle and may have flushed them.
 */
static bool are_counts_stale;
/* How many blocking locks the session holds, and how many plans of the current statement have been read. */
static int lock_count, plan_count;
static int64_t last_end_us, last_waited_us;
/* The current statement as JSON, or "" if it is not known yet. */
static char sql[JSON_BYTES_MAX];
/* The offset at which the next statement starts, in the query string that arrived at `offset_message_us`. */
static size_t next_offset;
static int64_t offset_message_us;

/* Escapes the start of `text` for a JSON string. */
static char *escape(char *to, const char *text, size_t length)
{
	char *at = to;
	for (size_t i = 0; i < length && i < TEXT_BYTES_MAX && text[i] != '\0'; i++) {
		if ((unsigned char)text[i] < ' ' || text[i] == '"' || text[i] == '\\')
			at += sprintf(at, "\\u%04x", text[i]);
		else
			*at++ = text[i];
	}
	*at = '\0';
	return to;
}

/* Appends an event. If that fails, removes the file, so that an incomplete recording is never reported. */
__attribute__((format(printf, 2, 3))) static void emit(const char *kind, const char *format, ...)
{
	static char line[2 * JSON_BYTES_MAX + 512];
	int saved = errno;
	int length = sprintf(line, "{\"kind\":\"%s\",\"pid\":%d,\"database\":%u,", kind, MyProcPid, MyDatabaseId);
	va_list arguments;
	va_start(arguments, format);
	length += vsprintf(line + length, format, arguments);
	va_end(arguments);
	length += sprintf(line + length, "}\n");
	struct stat status;
	bool is_full = fstat(file, &status) == 0 && status.st_size >= FILE_BYTES_MAX;
	if (!is_full && real.write(file, line, (size_t)length) != length)
		real.unlink(path);
	errno = saved;
}

static void on_lock_use(Oid oid, int mode)
{
	bool is_known;
	struct relation *relation = hash_search(relations, &oid, HASH_ENTER, &is_known);
	if (!is_known)
		*relation = (struct relation){.oid = oid};
	relation->may_have_new_file |= mode == AccessExclusiveLock;
	if (relation->is_used)
		return;
	relation->is_used = true;
	relation->next_used = used;
	used = relation;
}

static void on_lock_change(Oid oid, int mode, bool is_held, int64_t time_us, int64_t waited_us)
{
	lock_count += is_held ? 1 : -1;
	emit(is_held ? "lock" : "unlock",
	     "\"relation\":%u,\"mode\":%d,\"atUs\":%" PRId64 ",\"waitedUs\":%" PRId64 ",\"timeoutMs\":%d", oid, mode,
	     time_us, waited_us, LockTimeout);
}

static struct counts counts_of(Oid oid)
{
	/* These functions allocate memory. Postgres resets MessageContext after each message. */
	MemoryContextData *outer = CurrentMemoryContext;
	CurrentMemoryContext = MessageContext;
	struct counts counts = {(int64_t)DirectFunctionCall1Coll(pg_stat_get_xact_numscans, 0, oid),
	                        (int64_t)DirectFunctionCall1Coll(pg_stat_get_xact_tuples_returned, 0, oid),
	                        (int64_t)(DirectFunctionCall1Coll(pg_stat_get_xact_tuples_updated, 0, oid) +
	                                  DirectFunctionCall1Coll(pg_stat_get_xact_tuples_deleted, 0, oid)),
	                        (int64_t)DirectFunctionCall1Coll(pg_stat_get_xact_tuples_inserted, 0, oid)};
	CurrentMemoryContext = outer;
	return counts;
}

static void refresh_counts(void)
{
	HASH_SEQ_STATUS scan;
	hash_seq_init(&scan, relations);
	for (struct relation *each; (each = hash_seq_search(&scan)) != NULL;) {
		each->before = counts_of(each->oid);
		if (!each->is_used && each->before.scans == 0 && each->before.rows == 0 && each->before.inserts == 0)
			hash_search(relations, &each->oid, HASH_REMOVE, NULL);
	}
	are_counts_stale = false;
}

static void record_usage(void)
{
	for (; used != NULL; used = used->next_used) {
		used->is_used = false;
		if (are_counts_stale)
			continue;
		struct counts now = counts_of(used->oid);
		int64_t scans = now.scans - used->before.scans, rows = now.rows - used->before.rows;
		if (scans > 0 || rows > 0 || now.inserts > used->before.inserts)
			emit("usage", "\"relation\":%u,\"scans\":%" PRId64 ",\"reads\":%" PRId64 ",\"rows\":%" PRId64, used->oid,
			     scans, now.reads - used->before.reads, rows);
		used->before = now;
	}
}

static void record_index(Oid index)
{
	static char escaped[JSON_BYTES_MAX];
	char *name = quote_qualified_identifier(get_namespace_name(get_rel_namespace(index)), get_rel_name(index));
	emit("index", "\"relation\":%u,\"table\":%u,\"name\":\"%s\"", index, IndexGetRelation(index, true),
	     escape(escaped, name, SIZE_MAX));
}

static void record_files(const char *command)
{
	for (struct relation *each = used; each != NULL; each = each->next_used) {
		if (!each->may_have_new_file)
			continue;
		each->may_have_new_file = false;
		char kind = get_rel_relkind(each->oid);
		if (kind == '\0')
			emit("drop", "\"relation\":%u", each->oid);
		else if (kind == RELKIND_INDEX)
			record_index(each->oid);
		else if (kind == RELKIND_RELATION || kind == RELKIND_MATVIEW)
			emit("file", "\"relation\":%u,\"file\":%u,\"command\":\"%s\"", each->oid,
			     (Oid)DirectFunctionCall1Coll(pg_relation_filenode, 0, each->oid), command);
	}
}

/* Counts the equality operators in the text of an index scan's conditions, which ends at the field after them. */
static int count_equalities(const char *scan)
{
	const char *original = strstr(scan, " :indexqualorig "), *recheck = strstr(scan, " :recheckqual ");
	const char *end = recheck == NULL || (original != NULL && original < recheck) ? original : recheck;
	int count = 0;
	for (const char *at = scan; end != NULL && (at = strstr(at + 1, " :opno ")) != NULL && at < end;) {
		const char *name = get_opname((Oid)strtoul(at + strlen(" :opno "), NULL, 10));
		count += name != NULL && strcmp(name, "=") == 0;
	}
	return count;
}

/*
 * Records the index scans of a plan, except directly below a LIMIT. On an empty table, only a plan tells a lookup from
 * a range. The plan is read as text (nodes/outfuncs.c), which needs no copy of the layouts of its nodes. In that text,
 * each plan node starts with its costs, and precedes its children.
 */
static void record_plan(void *planned)
{
	char *text = nodeToString(planned);
	bool is_limited = false;
	for (char *at = text; (at = strstr(at + 1, "startup_cost ")) != NULL;) {
		const char *node = at;
		while (*node != '{')
			node--;
		bool is_index = strncmp(node, "{INDEX", 6) == 0 || strncmp(node, "{BITMAPINDEX", 12) == 0;
		const char *scan = is_index && !is_limited ? strstr(at, " :indexid ") : NULL;
		if (scan != NULL)
			emit("plan", "\"relation\":%lu,\"equalities\":%d", strtoul(scan + strlen(" :indexid "), NULL, 10),
			     count_equalities(scan));
		is_limited = strncmp(node, "{LIMIT ", 7) == 0;
	}
	pfree(text);
}

/* Called when any statement starts. A client's statement is the first one whose source is the client's query string. */
static void begin_statement(void *planned, const char *source)
{
	if (are_counts_stale)
		refresh_counts();
	struct planned_utility place = utility_of(planned);
	if (sql[0] != '\0' || source == NULL || source != debug_query_string || place.location < 0)
		return;
	size_t length = place.length > 0 ? (size_t)place.length : strlen(source + place.location);
	escape(sql, source + place.location, length);
	next_offset = (size_t)place.location + length;
	offset_message_us = GetCurrentStatementStartTimestamp();
}

/* `field` is the event's field for the result: `command`, or `error` with its SQLSTATE in `code`. */
static void end_statement(const char *field, const char *result, const char *code)
{
	static char escaped[JSON_BYTES_MAX];
	int64_t start_us = GetCurrentStatementStartTimestamp(), end_us = GetCurrentTimestamp();
	/* A statement that failed before it started has no known end, so record the rest of the query string. */
	size_t offset = start_us == offset_message_us ? next_offset : 0;
	if (sql[0] == '\0' && debug_query_string != NULL)
		escape(sql, debug_query_string + strnlen(debug_query_string, offset), SIZE_MAX);
	if (sql[0] == '\0')
		return;
	/* While an error is being reported, the backend may hold the lightweight locks that reading the counters needs. */
	are_counts_stale |= code[0] != '\0';
	record_usage();
	emit("statement",
	     "\"startUs\":%" PRId64 ",\"atUs\":%" PRId64 ",\"waitUs\":%" PRId64
	     ",\"isUncommitted\":%s,\"sql\":\"%s\",\"%s\":\"%s\",\"code\":\"%.5s\"",
	     start_us > last_end_us ? start_us : last_end_us, end_us, pages_waited_us - last_waited_us,
	     GetTopTransactionIdIfAny() != 0 ? "true" : "false", sql, field, escape(escaped, result, SIZE_MAX), code);
	plan_count = 0;
	last_end_us = end_us;
	last_waited_us = pages_waited_us;
	sql[0] = '\0';
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	begin_statement(planned, query);
	const char *command = GetCommandTagName(CreateCommandTag(planned));
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
	if (context != PROCESS_UTILITY_SUBCOMMAND && IsTransactionState())
		record_files(command);
}

static void on_executor(void *query, int flags)
{
	begin_statement(*QueryDesc_plannedstmt(query), *QueryDesc_sourceText(query));
	lock_watch_flush();
	if (lock_count > 0 && plan_count < PLANS_MAX) {
		plan_count++;
		record_plan(*QueryDesc_plannedstmt(query));
	}
	next_executor(query, flags);
}

static void on_transaction(int event, void *argument)
{
	(void)argument;
	if (event >= XACT_EVENT_PRE_COMMIT)
		return;
	if (proc_exit_inprogress)
		end_statement("error", "the connection was lost", "08006");
	if (GetTopTransactionIdIfAny() != 0)
		emit("end", "\"atUs\":%" PRId64 ",\"isAbandoned\":%s", GetCurrentTimestamp(),
		     event == XACT_EVENT_ABORT && proc_exit_inprogress ? "true" : "false");
}

static void on_release(int phase, bool is_commit, bool is_top_level, void *argument)
{
	(void)phase, (void)is_commit, (void)is_top_level, (void)argument;
	lock_watch_flush();
}

static void install_hooks(void)
{
	relations = create_oid_table("strata recording", sizeof(struct relation));
	lock_watch_start((struct lock_watcher){on_lock_use, on_lock_change});
	next_utility = hook_utility(on_utility);
	next_executor = ExecutorStart_hook != NULL ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_executor;
	RegisterXactCallback(on_transaction, NULL);
	RegisterResourceReleaseCallback(on_release, NULL);
	last_waited_us = pages_waited_us;
}

/* Returns a field of an ErrorResponse, or "". */
static const char *error_field(const char *body, char name)
{
	for (; *body != '\0'; body += strlen(body) + 1)
		if (*body == name)
			return body + 1;
	return "";
}

static void record_message(char type, const char *body)
{
	lock_watch_flush();
	if (type == 'C')
		end_statement("command", body, "");
	else if (type == 's')
		end_statement("command", "", "");
	else if (type == 'E')
		end_statement("error", error_field(body, 'M'), error_field(body, 'C'));
	if (type != 'Z')
		return;
	sql[0] = '\0';
	are_counts_stale |= body[0] == 'I';
}

static int on_message(char type, const char *body, size_t length)
{
	if (state == RECORDED) {
		record_message(type, body);
	} else if (state == LOGGING_IN && type == 'Z') {
		state = GetSessionUserId() == BOOTSTRAP_SUPERUSERID ? IGNORED : RECORDED;
		if (state == RECORDED)
			install_hooks();
	}
	return next_output->putmessage(type, body, length);
}

static void on_authentication(void *port, int status)
{
	static PQcommMethods output;
	if (next_authentication != NULL)
		next_authentication(port, status);
	if (status != STATUS_OK)
		return;
	file = real.open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
	if (file < 0) {
		if (errno != ENOENT)
			real.unlink(path);
		return;
	}
	next_output = PqCommMethods;
	output = *next_output;
	output.putmessage = on_message;
	PqCommMethods = &output;
}

void recording_load(void)
{
	const char *slash = strrchr(config.data_dir, '/');
	if (slash == NULL || &ClientAuthentication_hook == NULL)
		return;
	snprintf(path, sizeof path, "%.*s/recording", (int)(slash - config.data_dir), config.data_dir);
	next_authentication = ClientAuthentication_hook;
	ClientAuthentication_hook = on_authentication;
}
