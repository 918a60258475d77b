/*
 * The state of a pooled session that cannot move to another backend. While there is any, the client is *pinned*.
 *
 * Some state cannot be cleared either, such as a loaded library or the buffers of temporary tables. The backend is then
 * *retired*: it may serve its current client again, but no other.
 *
 * The PINS report is one byte, 1 if the backend is retired, followed by the reasons for pinning, each ending in a zero
 * byte. A check that needs a query runs only after a hook has seen something that could change its result.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "session.h"

#define BIT(pin) (1u << (pin))
#define RETIRED BIT(PIN_COUNT)

static char library_reason[128];
static const char *const reasons[PIN_COUNT] = {
    [PIN_TEMPORARY] = "temporary tables",
    [PIN_ADVISORY_LOCKS] = "session-level advisory locks",
    [PIN_CURSORS] = "cursors WITH HOLD",
    [PIN_PREPARE] = "statements of PREPARE",
    [PIN_LISTEN] = "LISTEN",
    [PIN_SEED] = "a random seed",
    [PIN_SETTINGS] = "settings above 64 kB, or for superusers only",
    [PIN_SEQUENCES] = "sequence values",
    [PIN_LOAD] = "LOAD",
    [PIN_LIBRARY] = library_reason,
    [PIN_ISN] = "the weak mode of isn",
    [PIN_SLOTS] = "temporary replication slots",
    [PIN_ORIGIN] = "a replication origin",
    [PIN_BACKUP] = "a backup in progress",
};
/* Prefixes of libraries that keep variables or connections for the session. "pl" stands for procedural languages. */
static const char *const stateful_libraries[] = {
    "pl", "dblink", "hypopg", "orafce", "pg_variables", "pg_session_jwt", "pgtt", "session_variable", "set_user"};

static unsigned pins, reported_pins;
/*
 * A bit mask of the kinds of session state, such as temporary tables or LISTEN, that may have changed. Each must be
 * checked again to decide whether the pooled client is pinned to this backend.
 */
static unsigned stale;
static void *locks, *portals;
static size_t libraries_size;
static PGFunction disconnect_foreign_servers, read_isn_mode;
static ProcessUtility_hook_type next_utility;
static object_access_hook_type next_access;
static struct {
	int prepare, deallocate, deallocate_all, discard_all, listen, unlisten, load;
} tags;

void pins_set(enum pin pin, bool is_set)
{
	pins = is_set ? pins | BIT(pin) : pins & ~BIT(pin);
	if (is_set && pin >= PIN_LOAD)
		pins_retire();
}

void pins_retire(void) { pins |= RETIRED; }

/* The query runs as the superuser, under the client's search path, so it must qualify every name and operator. */
static bool has_rows(const char *query)
{
	int message_level = client_min_messages, lock_timeout = LockTimeout;
	bool exits_on_error = ExitOnAnyError;
	client_min_messages = ERROR;
	LockTimeout = 0;
	ExitOnAnyError = true;
	begin_own_transaction();
	Oid user;
	int security;
	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, security | SECURITY_LOCAL_USERID_CHANGE);
	PushActiveSnapshot(GetTransactionSnapshot());
	SPI_connect();
	SPI_execute(query, true, 1);
	bool is_found = SPI_processed > 0;
	SPI_finish();
	PopActiveSnapshot();
	SetUserIdAndSecContext(user, security);
	commit_own_transaction();
	client_min_messages = message_level;
	LockTimeout = lock_timeout;
	ExitOnAnyError = exits_on_error;
	return is_found;
}

static bool has_objects_in(Oid schema)
{
	char query[256];
	snprintf(query, sizeof query,
	         "SELECT FROM pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) '2615'::pg_catalog.oid"
	         " AND refobjid OPERATOR(pg_catalog.=) '%u'::pg_catalog.oid",
	         schema);
	return has_rows(query);
}

static bool starts_with(const char *text, const char *prefix) { return strncmp(text, prefix, strlen(prefix)) == 0; }

static void check_libraries(void)
{
	size_t size = EstimateLibraryStateSpace();
	if (size == libraries_size)
		return;
	libraries_size = size;
	char *paths = palloc(size);
	SerializeLibraryState(size, paths);
	for (const char *path = paths; *path != '\0'; path += strlen(path) + 1) {
		const char *slash = strrchr(path, '/'), *name = slash == NULL ? path : slash + 1;
		if (starts_with(name, "postgres_fdw."))
			disconnect_foreign_servers = load_external_function(path, "postgres_fdw_disconnect_all", false, NULL);
		/*
		 * Before Postgres 18, the isn extension stores its weak input mode in a private variable that cannot move to
		 * another backend. The shim therefore reads the mode to decide whether to pin the pooled client. From 18 on,
		 * the mode is an ordinary setting.
		 */
		if (starts_with(name, "isn.") && server_major() < 18)
			read_isn_mode = load_external_function(path, "weak_input_status", false, NULL);
		for (size_t i = 0; i < sizeof stateful_libraries / sizeof *stateful_libraries; i++) {
			if (!starts_with(name, stateful_libraries[i]) || starts_with(name, "plpgsql"))
				continue;
			snprintf(library_reason, sizeof library_reason, "%.*s, whose session state cannot be reset",
			         (int)strcspn(name, "."), name);
			pins_set(PIN_LIBRARY, true);
		}
	}
	pfree(paths);
}

static bool is_isn_weak(void) { return read_isn_mode != NULL && DirectFunctionCall1Coll(read_isn_mode, 0, 0) != 0; }

static void check(void)
{
	/*
	 * This runs outside a transaction, so any remaining lock is a session-level lock, and any remaining portal is a
	 * held cursor.
	 */
	pins_set(PIN_ADVISORY_LOCKS, hash_get_num_entries(locks) > 0);
	pins_set(PIN_CURSORS, hash_get_num_entries(portals) > 0);
	pins_set(PIN_ORIGIN, (server_major() >= 19 ? replorigin_xact_state.origin : replorigin_session_origin) != 0);
	pins_set(PIN_BACKUP, get_backup_status() != 0);
	check_libraries();
	pins_set(PIN_ISN, is_isn_weak());
	Oid schema, toast_schema;
	GetTempNamespaceState(&schema, &toast_schema);
	if (schema != 0 || NLocBuffer != 0)
		pins_retire();
	if (stale & BIT(PIN_TEMPORARY))
		pins_set(PIN_TEMPORARY, schema != 0 && has_objects_in(schema));
	if (stale & BIT(PIN_PREPARE))
		pins_set(PIN_PREPARE, statements_exist_from_sql());
	if (stale & BIT(PIN_LISTEN))
		pins_set(PIN_LISTEN, has_rows("SELECT FROM pg_catalog.pg_listening_channels()"));
	/*
	 * If the client is pinned because of temporary replication slots, always check whether the slots still exist. Any
	 * error makes Postgres drop them, without calling a hook.
	 */
	if ((stale | pins) & BIT(PIN_SLOTS))
		pins_set(PIN_SLOTS, has_rows("SELECT FROM pg_catalog.pg_get_replication_slots() WHERE temporary"
		                             " AND active_pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()"));
	stale = 0;
}

bool pins_report(void)
{
	static struct bytes report;
	check();
	bool is_pinned = (pins & ~RETIRED) != 0;
	if (pins == reported_pins)
		return is_pinned;
	reported_pins = pins;
	char is_retired = (pins & RETIRED) != 0;
	report.length = 0;
	bytes_add(&report, &is_retired, 1);
	for (int pin = 0; pin < PIN_COUNT; pin++)
		if (pins & BIT(pin))
			bytes_add(&report, reasons[pin], strlen(reasons[pin]) + 1);
	channel_send(PINS, report.data, report.length);
	return is_pinned;
}

bool pins_may_have_changed(void)
{
	return pins != reported_pins || stale != 0 || hash_get_num_entries(locks) > 0 ||
	       hash_get_num_entries(portals) > 0 || get_backup_status() != 0 ||
	       EstimateLibraryStateSpace() != libraries_size || is_isn_weak();
}

bool pins_clear(void)
{
	bool was_pinned = (pins & ~RETIRED) != 0;
	if (!was_pinned && disconnect_foreign_servers == NULL)
		return false;
	begin_own_transaction();
	/* postgres_fdw reconnects when it needs to, so its connections do not tie a pooled client to this backend. */
	if (disconnect_foreign_servers != NULL)
		DirectFunctionCall1Coll(disconnect_foreign_servers, 0, 0);
	if (was_pinned) {
		PortalHashTableDeleteAll();
		statements_drop_from_sql();
		Async_UnlistenAll();
		LockReleaseAll(USER_LOCKMETHOD, true);
	}
	commit_own_transaction();
	pins &= RETIRED;
	reported_pins = 0;
	return was_pinned;
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	int tag = CreateCommandTag(planned);
	if (tag == tags.deallocate && statements_deallocate_in_pool(planned))
		return;
	bool drops_all = tag == tags.deallocate_all || tag == tags.discard_all;
	if (drops_all || tag == tags.prepare || tag == tags.deallocate)
		stale |= BIT(PIN_PREPARE);
	if (tag == tags.listen || ((pins & BIT(PIN_LISTEN)) && (tag == tags.unlisten || tag == tags.discard_all)))
		stale |= BIT(PIN_LISTEN);
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
	/*
	 * LOAD pins the client to its backend, unless it only carries a command for the shim ('strata: …') and so loads no
	 * library.
	 */
	if (tag == tags.load && !starts_with(query, "LOAD 'strata: "))
		pins_set(PIN_LOAD, true);
	if (drops_all)
		channel_send(STATEMENTS_DROPPED, NULL, 0);
}

static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	if (next_access != NULL)
		next_access(access, catalog, object, part, argument);
	if (access == OAT_POST_CREATE || access == OAT_DROP)
		stale |= BIT(PIN_TEMPORARY);
	if (access != OAT_FUNCTION_EXECUTE)
		return;
	if (object == F_SETSEED)
		pins_set(PIN_SEED, true);
	else if (object == F_PG_PREPARED_STATEMENT)
		statements_filter_view();
	else if (object == F_PG_CREATE_PHYSICAL_REPLICATION_SLOT || object == F_PG_CREATE_LOGICAL_REPLICATION_SLOT ||
	         (object >= FIRST_COPY_SLOT && object <= LAST_COPY_SLOT))
		stale |= BIT(PIN_SLOTS);
}

void pins_open(void)
{
	locks = require_table(LOCK_TABLE);
	portals = require_table(PORTAL_TABLE);
	tags.prepare = GetCommandTagEnum("PREPARE");
	tags.deallocate = GetCommandTagEnum("DEALLOCATE");
	tags.deallocate_all = GetCommandTagEnum("DEALLOCATE ALL");
	tags.discard_all = GetCommandTagEnum("DISCARD ALL");
	tags.listen = GetCommandTagEnum("LISTEN");
	tags.unlisten = GetCommandTagEnum("UNLISTEN");
	tags.load = GetCommandTagEnum("LOAD");
	next_utility = hook_utility(on_utility);
	next_access = object_access_hook;
	object_access_hook = on_access;
	/*
	 * Login event triggers ran before the shim's hooks were installed. If the database has any, check whether they left
	 * session state that pins the client to this backend.
	 */
	if (&MyDatabaseHasLoginEventTriggers != NULL && MyDatabaseHasLoginEventTriggers)
		stale = BIT(PIN_TEMPORARY) | BIT(PIN_PREPARE) | BIT(PIN_LISTEN);
}
