/*
 * The fence of a shard (docs/internals/sharding.md). The router caches the layout and the schema of a sharded branch.
 * It states its assumptions before each transaction, and this code checks them against the shard's own state.
 *
 * The fence file (compute/pgdata/shard-fence.ts) has the state of each bucket, and a slot for each backend with the
 * buckets of its transaction. A backend fills its slot and then reads the states. The agent closes buckets and then
 * reads the slots. At least one of the two therefore sees the other's write.
 *
 * Private messages of the router (channel.c), little-endian:
 *
 *   ENTER       u8 flags, u16 first bucket, u16 end bucket, u32 schema ID or 0, i64 transaction start time or 0.
 *               The reply is u8 admitted, i64 transaction start time. With AHEAD, the client's messages follow at
 *               once. There is then a reply only if they are not admitted, and in that case they are discarded up
 *               to the next private message.
 *   ACCESS      The data that the next exchange may access (shard-guard.c).
 *   SNAPSHOT    Keeps or uses the snapshot of a statement with several steps (shard-snapshot.c).
 *   CLOCK       i64 time. Waits until the clock is past that time, and replies with the clock.
 *   PRIVILEGED  The next statement is the router's own.
 *   SCHEMA      Responds to the shim's SCHEMA request: u8, 1 if the statement may run under the changed schema.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "../locks/locks.h"
#include "hooks.h"
#include "session.h"

#define ENTER 'N'
#define ACCESS 'A'
#define SNAPSHOT 'H'
#define CLOCK 'W'
#define PRIVILEGED 'V'
#define SCHEMA 'C'
#define IS_READ 1
#define AHEAD 2
/* The startup parameter that the connection pool sets on sessions that it opens for the shard router. */
#define ROUTES "strata.pool_routes"
/* Commands to the shim, in the form of LOAD statements. The SQL functions in sharding/database/ run them. */
#define BECOME "LOAD 'strata: become "
#define UNTIL_TRIGGERS " until triggers'"
#define REQUIRE_ROUTER "LOAD 'strata: require router'"

#define BUCKETS 4096
#define SLOTS (MAX_BACKENDS + 1)
#define CLOCK_WAIT_MAX_US 10000000
#define MOVE_POLL_US 3000

enum { CLOSED, READABLE, OPEN };
struct fence {
	_Atomic uint8_t states[BUCKETS];
	_Atomic uint32_t slot_count, owned_end;
	/*
	 * One entry per backend, with the range of shard key buckets that the backend is using: u16 first bucket, u16 end
	 * bucket, and u32 process ID. The top bit of the process ID is set if the backend runs only a single read. The
	 * entry is 0 while the backend uses no buckets.
	 */
	_Atomic uint64_t slots[SLOTS];
	struct client_slot clients[SLOTS];
};

struct __attribute__((packed)) entry {
	uint8_t flags;
	uint16_t first, end;
	uint32_t schema_id;
	int64_t started;
};

static Oid sharded_database;
static int is_home;
static char fence_path[PATH_MAX];
static struct fence *fence;
static _Atomic uint64_t *slot;
static struct entry entry;
static bool is_entered, is_privileged, fires_as_client;
/* True from a successful REQUIRE_ROUTER until the end of its statement. */
static bool is_routers_call;
/*
 * Used to detect that this shard has gained buckets during the transaction: the end of its bucket range when the
 * transaction began. Undoing a split adds buckets, and the transaction's snapshot might lack their rows.
 */
static uint32_t first_owned_end;
static bool has_old_snapshot;
static bool holds_all_buckets;
static const PQcommMethods *next_output;
static void (*next_authentication)(void *port, int status);
static void (*next_executor)(void *query, int flags);
static ExecutorFinish_hook_type next_finish;
static ProcessUtility_hook_type next_utility;

static void leave(void)
{
	is_entered = has_old_snapshot = holds_all_buckets = false;
	guard_set_buckets(0, 0);
	atomic_store(slot, 0);
}

static void on_backend_exit(int code, Datum argument)
{
	(void)code, (void)argument;
	leave();
}

static bool admits(const struct entry *wanted)
{
	for (int bucket = wanted->first; bucket < wanted->end; bucket++)
		if (bucket >= BUCKETS || atomic_load(&fence->states[bucket]) < (wanted->flags & IS_READ ? READABLE : OPEN))
			return false;
	return true;
}

static void enter(const char *payload)
{
	struct entry wanted;
	memcpy(&wanted, payload, sizeof wanted);
	bool is_same = is_entered && wanted.first == entry.first && wanted.end == entry.end;
	uint64_t holder = (uint32_t)MyProcPid | (wanted.flags & IS_READ ? 1u << 31 : 0);
	/*
	 * Tell the compute agent which shard key buckets this backend is using, by writing the range that the router
	 * requested to the backend's entry in the fence file. Overwriting the previous range is safe: once a transaction
	 * has accessed rows, the router only ever widens its range.
	 */
	uint64_t range = holds_all_buckets ? BUCKETS << 16 : wanted.first | (uint64_t)wanted.end << 16;
	uint64_t before = atomic_exchange(slot, range | holder << 32);
	bool is_admitted = is_same || admits(&wanted);
	if (is_admitted) {
		if (!is_entered || !FirstSnapshotSet)
			first_owned_end = atomic_load(&fence->owned_end);
		else if (XactIsoLevel >= XACT_REPEATABLE_READ && wanted.end > first_owned_end)
			has_old_snapshot = true;
		entry = wanted;
		is_entered = true;
		guard_set_buckets(wanted.first, wanted.flags & IS_READ ? wanted.first : wanted.end);
		/* Use the transaction start time that the router sent, so that now() is the same on all shards. */
		int64_t started = wanted.started != 0 ? wanted.started : routed_transaction_time();
		if (started != 0)
			SetParallelStartTimestamps(started, started);
		if (wanted.flags & AHEAD)
			return;
	} else {
		atomic_store(slot, before);
		guard_end_exchange();
		if (wanted.flags & AHEAD)
			channel_discard();
	}
	struct __attribute__((packed)) {
		uint8_t is_admitted;
		int64_t started;
	} reply = {is_admitted, GetCurrentTransactionStartTimestamp()};
	channel_send(ENTER, &reply, sizeof reply);
	channel_flush();
}

int shard_hold_buckets(void)
{
	while (!holds_all_buckets) {
		uint64_t before = atomic_exchange(slot, BUCKETS << 16 | (uint64_t)MyProcPid << 32);
		uint32_t end = atomic_load(&fence->owned_end);
		/* Every move of buckets from this shard includes its last one. */
		if ((holds_all_buckets = end > 0 && atomic_load(&fence->states[end - 1]) == OPEN))
			break;
		atomic_store(slot, before);
		usleep(MOVE_POLL_US);
		if (InterruptPending)
			ProcessInterrupts();
	}
	return (int)atomic_load(&fence->owned_end);
}

static void pass_time(const char *payload)
{
	int64_t time;
	memcpy(&time, payload, sizeof time);
	int64_t now = GetCurrentTimestamp();
	if (time - now > CLOCK_WAIT_MAX_US)
		raise_error(FATAL, ERRCODE_CONNECTION_FAILURE, "the clocks of the shards differ by more than 10 s");
	for (; now <= time; now = GetCurrentTimestamp())
		usleep(100);
	channel_send(CLOCK, &now, sizeof now);
	channel_flush();
}

void shard_receive(char kind, const char *payload)
{
	if (kind == ENTER && fence == NULL)
		raise_error(FATAL, ERRCODE_FEATURE_NOT_SUPPORTED, "the database is no longer sharded: connect again");
	if (kind == ENTER)
		enter(payload);
	else if (kind == ACCESS)
		guard_set_access(payload);
	else if (kind == SNAPSHOT)
		snapshot_receive(payload);
	else if (kind == IDENTITY && fence != NULL)
		deadlock_identify(payload);
	else if (kind == HOLDS_HOME)
		commits_note_other_locks();
	else if (kind == CLOCK)
		pass_time(payload);
	else if (kind == PRIVILEGED)
		is_privileged = true;
}

bool shard_is_bookkeeping(void) { return is_routers_call && GetUserId() == BOOTSTRAP_SUPERUSERID; }

void shard_before_message(char type, const char *body)
{
	if (type == 'Z' || type == 'E') {
		is_privileged = is_routers_call = fires_as_client = false;
		guard_end_exchange();
		snapshot_end_exchange();
	}
	if (type == 'Z' && fence != NULL) {
		deadlock_end_exchange();
		relay_end_exchange();
	}
	/* Discard currval(), so that it shows which IDs the next statement has drawn (sharding/database/lookups.sql). */
	if (type == 'Z' && guard_has_id_columns())
		ResetSequenceCaches();
	if (type == 'Z' && body[0] == 'I' && is_entered)
		leave();
}

/*
 * Returns whether the shard has this schema version. Each version has a marker relation, which becomes visible in the
 * catalog cache together with that version's DDL.
 */
static bool has_schema(uint32_t id)
{
	char name[32];
	snprintf(name, sizeof name, "version_%u", id);
	Oid schema = get_namespace_oid("strata_shards", true);
	return schema != 0 && get_relname_relid(name, schema) != 0;
}

void shard_check_schema(void)
{
	static struct bytes answer;
	if (is_entered && entry.schema_id != 0 && !has_schema(entry.schema_id)) {
		channel_ask(SCHEMA, "", &answer);
		if (answer.data[0] != 1)
			raise_error(ERROR, ERRCODE_T_R_SERIALIZATION_FAILURE,
			            "could not route the statement because of a concurrent schema change");
		entry.schema_id = 0;
	}
}

/*
 * Executor start hook. It rejects a statement whose session, snapshot or routing predates a change of the shards or the
 * schema. The statement already has its locks and its snapshot at this point.
 */
static void on_executor(void *query, int flags)
{
	if (!is_entered && GetUserId() != BOOTSTRAP_SUPERUSERID)
		raise_error(FATAL, ERRCODE_FEATURE_NOT_SUPPORTED,
		            "the database has been sharded since this session began: connect again");
	if (has_old_snapshot)
		raise_error(ERROR, ERRCODE_T_R_SERIALIZATION_FAILURE,
		            "could not serialize access because the rows have moved to another shard");
	shard_check_schema();
	if (is_entered && entry.flags & IS_READ && !holds_all_buckets)
		atomic_store(slot, 0);
	next_executor(query, flags);
}

/*
 * Makes the AFTER triggers of a DELETE on a reference table run as the same role on every shard. On the home shard they
 * ran as the client's role. When the DELETE is repeated on another shard, this hook switches back to that role before
 * they fire.
 */
static void on_finish(void *query)
{
	if (fires_as_client && ((QueryDesc *)query)->operation == CMD_DELETE) {
		Oid user;
		int security;
		fires_as_client = false;
		GetUserIdAndSecContext(&user, &security);
		SetUserIdAndSecContext(GetOuterUserId(), security & ~SECURITY_NOFORCE_RLS);
	}
	next_finish(query);
}

static void open_fence(void)
{
	int fd = real.open(fence_path, O_RDWR | O_CLOEXEC);
	fence = fd < 0 ? MAP_FAILED : mmap(NULL, sizeof *fence, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (fence == MAP_FAILED)
		raise_error(FATAL, ERRCODE_CONNECTION_FAILURE, "could not open the fence of the shard");
	real.close(fd);
	uint32_t number = (uint32_t)(&MyProcNumber != NULL ? MyProcNumber : MyBackendId);
	uint32_t count = atomic_load(&fence->slot_count);
	while (count <= number && !atomic_compare_exchange_weak(&fence->slot_count, &count, number + 1))
		continue;
	slot = &fence->slots[number];
	on_shmem_exit(on_backend_exit, 0);
	deadlock_open(&fence->clients[number]);
	/* Callbacks run in reverse order. A commit must pass the pause of shard-snapshot.c before others wait for it. */
	commits_open();
	relay_open(is_home);
	next_executor = ExecutorStart_hook != NULL ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_executor;
	next_finish = ExecutorFinish_hook != NULL ? ExecutorFinish_hook : standard_ExecutorFinish;
	ExecutorFinish_hook = on_finish;
	guard_open();
	snapshot_open();
	routed_open(is_home);
}

/*
 * Shards other than the home shard do not ask for a password (pg_hba.conf), so this check must reject every client
 * except the router.
 */
static void check_session(void)
{
	bool is_sharded = MyDatabaseId == sharded_database;
	if (GetSessionUserId() == BOOTSTRAP_SUPERUSERID || (is_home && !is_sharded))
		return;
	if (is_sharded && channel_is_pooled() && GetConfigOption(ROUTES, true, false) != NULL)
		return open_fence();
	errstart(FATAL, NULL);
	errcode(ERRCODE_FEATURE_NOT_SUPPORTED);
	errmsg("%s", is_home ? "this database is sharded, and this connection would reach only one shard"
	                     : "this endpoint is one shard of a branch");
	errhint("Use the pooled connection string of the branch, which \"strata connection-string\" prints.");
	errfinish(__FILE__, __LINE__, __func__);
}

/*
 * Runs `check_session` just before Postgres sends its first ParameterStatus message. By then Postgres has chosen the
 * session's database, but has not run login event triggers.
 */
static int put_first_messages(char type, const char *body, size_t length)
{
	const PQcommMethods *output = next_output;
	if (type == 'S' || type == 'K' || type == 'Z') {
		PqCommMethods = output;
		check_session();
	}
	return output->putmessage(type, body, length);
}

static void on_authentication(void *port, int status)
{
	static PQcommMethods methods;
	if (next_authentication != NULL)
		next_authentication(port, status);
	guard_define_setting();
	next_output = PqCommMethods;
	methods = *next_output;
	methods.putmessage = put_first_messages;
	PqCommMethods = &methods;
}

/*
 * Switches the current user from the superuser to another role. `arguments` starts with that role's OID. Code that runs
 * as that role cannot switch back. The previous user is restored only when the calling SECURITY DEFINER function
 * returns.
 */
static void become(const char *arguments)
{
	char *rest;
	Oid user, role = (Oid)strtoul(arguments, &rest, 10);
	int security;
	GetUserIdAndSecContext(&user, &security);
	if (!superuser() || superuser_arg(role))
		raise_error(ERROR, ERRCODE_INSUFFICIENT_PRIVILEGE, "cannot maintain a table of a superuser on shards");
	/*
	 * If the session belongs to a superuser, set SECURITY_RESTRICTED_OPERATION, under which Postgres refuses to queue
	 * deferred triggers. They would otherwise run later, as the superuser.
	 */
	int restriction = superuser_arg(GetSessionUserId()) ? SECURITY_RESTRICTED_OPERATION : 0;
	SetUserIdAndSecContext(role, security | SECURITY_LOCAL_USERID_CHANGE | SECURITY_NOFORCE_RLS | restriction);
	fires_as_client = strcmp(rest, UNTIL_TRIGGERS) == 0;
}

static bool begins_with(const char *text, const char *prefix) { return strncmp(text, prefix, strlen(prefix)) == 0; }

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	if (context != PROCESS_UTILITY_TOPLEVEL && begins_with(query, BECOME))
		return become(query + strlen(BECOME));
	bool was_privileged = is_privileged;
	is_privileged = false;
	if (strcmp(query, REQUIRE_ROUTER) == 0) {
		if (!was_privileged)
			raise_error(ERROR, ERRCODE_INSUFFICIENT_PRIVILEGE, "only the router can call this function");
		is_routers_call = true;
		return;
	}
	/*
	 * Run the router's COMMIT PREPARED or ROLLBACK PREPARED as the superuser. The transaction may have been prepared
	 * under SET LOCAL ROLE, and so belong to another role. If the statement fails, Postgres itself switches back to the
	 * previous user.
	 */
	bool ends_prepared =
	    was_privileged && (begins_with(query, "COMMIT PREPARED ") || begins_with(query, "ROLLBACK PREPARED "));
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	if (ends_prepared)
		SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, security | SECURITY_LOCAL_USERID_CHANGE);
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
	if (ends_prepared)
		SetUserIdAndSecContext(user, security);
}

/*
 * Installs the shard hooks if STRATA_SHARD is set. That variable has three fields, separated by spaces: the OID of the
 * sharded database, 1 for the home shard or 0 for any other, and the path of the fence file.
 */
void shard_load(void)
{
	const char *value = getenv("STRATA_SHARD");
	int path_at = 0;
	if (value == NULL)
		return;
	if (sscanf(value, "%u %d %n", &sharded_database, &is_home, &path_at) != 2 || strlen(value) >= sizeof fence_path ||
	    (next_utility = hook_utility(on_utility)) == NULL || !commits_load()) {
		shim_log("cannot run as the shard \"%s\"", value);
		_exit(1);
	}
	strcpy(fence_path, value + path_at);
	guard_load(is_home);
	snapshot_load();
	next_authentication = ClientAuthentication_hook;
	ClientAuthentication_hook = on_authentication;
}
