/*
 * What to do instead of what Postgres keeps for superusers: its own hints say "Must be superuser", which nobody can become here. Or they name files that nobody can change. Added as an
 * error is reported, to the client and to the log alike.
 */
#include <string.h>

#include "server.h"
#include "shim.h"

/* The beginning of ErrorData (utils/elog.h, the same in 15 to 18). */
struct error {
	int level;
	bool to_server, to_client, hides_statement, hides_context;
	const char *file;
	int line;
	const char *function, *domain, *context_domain;
	int code;
	char *message, *detail, *detail_log, *hint, *context, *backtrace;
	const char *message_id;
};

/* Postgres' own; without an address in other programs. */
extern void (*emit_log_hook)(struct error *error) __attribute__((weak));
extern void *ErrorContext __attribute__((weak));
extern bool RecoveryInProgress(void) __attribute__((weak));
extern char *MemoryContextStrdup(void *context, const char *text) __attribute__((weak));

#define SCHEMAS_HINT "A project's owner may, without a WHERE in the same statement: add tables that have one by an ALTER PUBLICATION ... ADD TABLE of their own."

/* The first that fits counts: how the message begins, in whatever language it is, and what stands somewhere in it. */
static const struct {
	const char *beginning, *part, *hint;
} hints[] = {
    {"permission denied for function", "ask_platform", "The project's owners may compare its branches. Connect as one: \"strata roles create\" makes roles that are."},
    {"permission denied for language", "", "Functions in this language could reach the server's files and programs. Write them in plpgsql or SQL."},
    {"permission denied for function", "lo_import", "It reads files of the server. Use \\lo_import of psql, or lo_from_bytea."},
    {"permission denied for function", "lo_export", "It writes files of the server. Use \\lo_export of psql, or lo_get."},
    {"permission denied for function", "pg_switch_wal", "It is not needed: WAL is stored as it is written."},
    {"permission denied for function", "pg_create_restore_point", "It is not needed: a branch can be restored to any time of its history, and a snapshot keeps one for longer."},
    {"permission denied for function", "pg_hba_file_rules", "Who may connect is said by the project's setting allowed_ips."},
    {"permission denied to set parameter", "", "Settings of an endpoint are set with \"strata endpoints set\", those of sessions with ALTER DATABASE ... SET and ALTER ROLE ... SET."},
    {"permission denied to set session authorization", "", "Use SET ROLE."},
    {"permission denied to create tablespace", "", "Leave the tablespace out: all tables of a branch are in one store."},
    {"must be superuser to create an operator", "", "A wrong one could crash the server. Use those of an extension, such as btree_gin and btree_gist."},
    {"must be superuser to create FOR TABLES IN SCHEMA", "", SCHEMAS_HINT},
    {"must be superuser to add or set schemas", "", SCHEMAS_HINT},
    {"must be superuser to create replication users", "", "In Postgres 15, make it with \"strata roles create NAME\": such a role may replicate where the project has logical replication enabled."},
    {"access to library", "", "A library has all rights of the server. A project's owner may load auto_explain."},
    {"unrecognized configuration parameter", "\"cron.database_name\"", "The project has to load it first: \"strata projects update PROJECT --preload pg_cron\"."},
    {"can only create extension in database", "", "Say that this endpoint has its jobs here: \"strata endpoints set BRANCH cron.database_name=DATABASE\"."},
};

#define READ_ONLY_HINT "This endpoint only reads. \"strata connection-string BRANCH\" prints the connection string of the one that writes."

static void on_error(struct error *error)
{
	if (error->level != ERROR || error->message_id == NULL || error->message == NULL)
		return;
	if (error->code == READ_ONLY_TRANSACTION && RecoveryInProgress()) {
		error->hint = MemoryContextStrdup(ErrorContext, READ_ONLY_HINT);
		return;
	}
	char reason[400];
	if (strcmp(error->message_id, "permission denied to create extension \"%s\"") == 0) {
		if (extension_refusal(error->message, reason, sizeof reason))
			error->hint = MemoryContextStrdup(ErrorContext, reason);
		return;
	}
	for (size_t i = 0; i < sizeof hints / sizeof *hints; i++) {
		size_t length = strlen(hints[i].beginning);
		bool begins = strncmp(error->message_id, hints[i].beginning, length) == 0 || strncmp(error->message, hints[i].beginning, length) == 0;
		if (begins && strstr(error->message, hints[i].part) != NULL) {
			error->hint = MemoryContextStrdup(ErrorContext, hints[i].hint);
			return;
		}
	}
}

void refusal_load(void)
{
	if (&emit_log_hook != NULL)
		emit_log_hook = on_error;
}
