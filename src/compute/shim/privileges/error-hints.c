/*
 * Replaces the hints of errors about superuser-only operations with the Strata alternative. Postgres' own hints say
 * "Must be superuser", which no user can be, or refer to files that users cannot change. The hint is added when the
 * error is reported, so both the client and the log get it.
 */
#include <string.h>

#include "../server.h"
#include "../sessions/hooks.h"
#include "../wal/wal.h"
#include "privileges.h"

#define PROVIDER_HINT "To use a locale of the operating system, add TEMPLATE template0 LOCALE_PROVIDER libc."
#define SCHEMAS_HINT                                                                                                  \
	"A project owner can do this if the statement has no WHERE clause. Add tables with a WHERE clause in a separate " \
	"ALTER PUBLICATION ... ADD TABLE."

/*
 * A table of replacement hints for errors, in which the first matching entry applies. `beginning` matches the start of
 * the error message, translated or not, and `part` matches anywhere in it.
 */
static const struct {
	const char *beginning, *part, *hint;
} hints[] = {
    {"permission denied for function", "ask_platform",
     "Only project owners can compare branches. Connect as an owner. \"strata roles create\" creates such a role."},
    {"permission denied for language", "",
     "Functions in this language could access the server's files and programs. Write them in plpgsql or SQL."},
    {"permission denied for function", "lo_import",
     "This function reads files on the server. Use \\lo_import in psql, or lo_from_bytea."},
    {"permission denied for function", "lo_export",
     "This function writes files on the server. Use \\lo_export in psql, or lo_get."},
    {"permission denied for function", "pg_switch_wal", "This function is not needed: WAL is stored as it is written."},
    {"permission denied for function", "pg_create_restore_point",
     "This function is not needed: you can restore a branch to any time in its retention period, and a snapshot keeps "
     "a point in time for longer."},
    {"permission denied for function", "pg_hba_file_rules",
     "The project setting allowed_ips controls which clients can connect."},
    {"permission denied to set parameter", "",
     "Change endpoint settings with \"strata endpoints update\", and session defaults with ALTER DATABASE ... SET or "
     "ALTER ROLE ... SET."},
    {"permission denied to set session authorization", "", "Use SET ROLE."},
    {"permission denied to create tablespace", "", "Omit the tablespace: all tables of a branch share one store."},
    {"must be superuser to create an operator", "",
     "An incorrect definition could crash the server. Use one from an extension, such as btree_gin or btree_gist."},
    {"must be superuser to create FOR TABLES IN SCHEMA", "", SCHEMAS_HINT},
    {"must be superuser to add or set schemas", "", SCHEMAS_HINT},
    {"must be superuser to create replication users", "",
     "In Postgres 15, create the role with \"strata roles create NAME\". Such a role can replicate if the project has "
     "logical replication enabled."},
    {"invalid locale name", "for builtin provider", PROVIDER_HINT},
    {"access to library", "",
     "A library runs with all privileges of the server. A project owner can load auto_explain."},
    {"library ", "may not be used as an output plugin",
     "The platform's operator can allow the plugin with \"strata extensions allow\" or --allow-extensions."},
    {"unrecognized configuration parameter", "\"cron.database_name\"",
     "Preload the library in the project first: \"strata projects update PROJECT --preload pg_cron\"."},
    {"can only create extension in database", "",
     "Set the database that holds the jobs of this endpoint: \"strata endpoints update BRANCH "
     "cron.database_name=DATABASE\"."},
};

#define READ_ONLY_HINT                                                                                                \
	"This endpoint is read-only. \"strata connection-string BRANCH\" prints the connection string of the read-write " \
	"endpoint."

#define SHORTAGE_MESSAGE "terminating connection because the host is short of memory"
#define SHORTAGE_HINT                                                                                          \
	"Default, protected and followed branches have priority. Use fewer connections or less memory per query, " \
	"and connect again."

#define ISOLATED_HINT                                                                                             \
	"Outbound connections are disabled on this branch, so that a copy cannot act on production's other servers. " \
	"A maintainer can allow them with \"strata branches allow-outbound BRANCH\", except in previews and past states."

#define OUTBOUND_OFF_HINT                                                                          \
	"A read-only run or an explanation cannot connect to other servers (strata.outbound is off). " \
	"Use an ordinary run in an unlocked editor, or psql."

/* A copy of NO_ENDPOINT_HINT in proxy/session/startup.ts. */
#define NO_ENDPOINT_HINT                                                                                          \
	"The connection names no endpoint, so it has reached the default branch. Each branch has its own passwords. " \
	"For another branch, pass the \"options\" parameter of its connection string."

/* Extensions report a failed connection in these classes of SQLSTATE. The low 12 bits hold a class' two characters. */
static bool may_be_connection_error(int sqlstate)
{
	static const char classes[][3] = {"08", "38", "58", "HV", "XX"};
	for (size_t i = 0; i < sizeof classes / sizeof *classes; i++)
		if ((sqlstate & 0xFFF) == ((classes[i][0] - '0') | (classes[i][1] - '0') << 6))
			return true;
	return false;
}

static void on_error(ErrorData *error)
{
	disk_on_report(error);
	/* The SQLSTATE stays, because drivers and pools know from it that the connection is lost. */
	if (error->elevel == FATAL && error->sqlerrcode == ERRCODE_ADMIN_SHUTDOWN && memory_limit_is_ended()) {
		error->message = MemoryContextStrdup(ErrorContext, SHORTAGE_MESSAGE);
		error->hint = MemoryContextStrdup(ErrorContext, SHORTAGE_HINT);
		return;
	}
	if (error->elevel == FATAL && error->sqlerrcode == ERRCODE_INVALID_PASSWORD && handoff_lacks_endpoint())
		error->hint = MemoryContextStrdup(ErrorContext, NO_ENDPOINT_HINT);
	if (error->elevel != ERROR || error->message_id == NULL || error->message == NULL)
		return;
	if (error->sqlerrcode == ERRCODE_READ_ONLY_SQL_TRANSACTION && RecoveryInProgress() && !forward_is_open()) {
		error->hint = MemoryContextStrdup(ErrorContext, READ_ONLY_HINT);
		return;
	}
	enum outgoing_rule rule = outgoing_take_rejection();
	if ((rule == OUTGOING_ISOLATED || rule == OUTGOING_OFF) && may_be_connection_error(error->sqlerrcode)) {
		error->hint = MemoryContextStrdup(ErrorContext, rule == OUTGOING_OFF ? OUTBOUND_OFF_HINT : ISOLATED_HINT);
		return;
	}
	char reason[400];
	if (error->sqlerrcode == ERRCODE_OUT_OF_MEMORY && memory_limit_hint(reason, sizeof reason)) {
		error->hint = MemoryContextStrdup(ErrorContext, reason);
		return;
	}
	if (installed_hint(error->filename, error->message_id, error->message, reason, sizeof reason)) {
		error->hint = MemoryContextStrdup(ErrorContext, reason);
		return;
	}
	if (strcmp(error->message_id, "permission denied to create extension \"%s\"") == 0) {
		if (extension_refusal(error->message, reason, sizeof reason))
			error->hint = MemoryContextStrdup(ErrorContext, reason);
		return;
	}
	for (size_t i = 0; i < sizeof hints / sizeof *hints; i++) {
		size_t length = strlen(hints[i].beginning);
		bool begins = strncmp(error->message_id, hints[i].beginning, length) == 0 ||
		              strncmp(error->message, hints[i].beginning, length) == 0;
		if (begins && strstr(error->message, hints[i].part) != NULL) {
			error->hint = MemoryContextStrdup(ErrorContext, hints[i].hint);
			return;
		}
	}
}

void warn_of_ignored_collation(void)
{
	static const char find[] = "SELECT datcollate FROM pg_database WHERE xmin = pg_current_xact_id()::xid"
	                           " AND datlocprovider = 'b' AND datcollate !~* '^(c|posix)([.]|$)'";
	const char *collation = query_latest_catalogs(find).first;
	if (collation == NULL || !errstart(WARNING, NULL))
		return;
	errmsg("the new database sorts by code point, because its locale provider \"builtin\" ignores LC_COLLATE \"%s\"",
	       collation);
	errhint(PROVIDER_HINT);
	errfinish(__FILE__, __LINE__, __func__);
}

void refusal_load(void)
{
	if (&emit_log_hook != NULL)
		emit_log_hook = on_error;
}
