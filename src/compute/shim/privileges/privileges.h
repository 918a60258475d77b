/* The entry points of the code that extends and restricts what a project's roles may do. */
#ifndef STRATA_PRIVILEGES_H
#define STRATA_PRIVILEGES_H

#include "../shim.h"

/* ADMIN_ROLE of compute/process/settings.ts. */
#define ADMIN_ROLE "strata_admin"
/* OWNER_GROUP of compute/admin/admin.ts, the role to which all project owners belong. */
#define OWNER_GROUP "strata_owner"

/* --- queries.c --- */

/* The first two columns of a query's first row. A missing value is NULL. */
struct two_values {
	const char *first, *second;
};
/* Runs SQL under the session's search path, so it must qualify every name and operator. */
struct two_values execute_as_shim(const char *query);
/* Runs SQL whose unqualified names all resolve to pg_catalog. */
struct two_values query_catalogs(const char *query);
/* The same for a SELECT that must see what the parser sees, at any isolation level. */
struct two_values query_latest_catalogs(const char *query);
/* Removes users' schemas from the search path. Pass the result to AtEOXact_GUC to restore it. */
int use_catalog_path(void);

/* --- admin-login.c --- */

void admin_login_load(void);
/*
 * Installs the check of the superuser's password. Call it before accepting a connection. Postgres has loaded its
 * libraries by then, so none of them can replace the hook.
 */
void admin_login_install(void);

/* --- owner.c --- */

void owner_load(void);
bool is_project_owner(uint32_t role);

/* Installs the hooks of upgrade.c. Called instead of `owner_load` under pg_upgrade. */
void upgrade_load(void);

/* --- role.c --- */

void role_load(void);
/*
 * A security context bit that Postgres does not use. It marks queries that the shim runs itself, which contain no user
 * code.
 */
#define WORK_OF_SHIM 0x4000

/* --- scheduler.c --- */

/*
 * Call this before CREATE or ALTER EXTENSION. Returns a level for AtEOXact_GUC, which the caller must end after the
 * statement, or 0.
 */
int scheduler_prepare(const char *extension);
/* Call this before a function is executed, if pg_cron is preloaded. */
void scheduler_before_call(Oid function);

/* --- script.c --- */

void script_load(void);
/* Returns whether this session runs the script of a merge request. */
bool script_is_confined(void);

/* --- outgoing.c --- */

void outgoing_load(void);
/*
 * Opens one of the shim's own connections. It calls libc's connect directly, which bypasses the shim's restrictions on
 * where Postgres is allowed to connect.
 */
int outgoing_connect(int fd, const struct sockaddr *address, socklen_t length);
/*
 * Calls libc's getaddrinfo directly, for one of the shim's own connections. This bypasses the shim's restrictions on
 * Postgres' outgoing connections.
 */
struct addrinfo;
int outgoing_resolve(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found);
enum outgoing_rule { OUTGOING_ALLOWED, OUTGOING_ISOLATED, OUTGOING_CONFINED, OUTGOING_OFF };
/* Returns the rule that has rejected a connection of this process since the last call, or OUTGOING_ALLOWED. */
enum outgoing_rule outgoing_take_rejection(void);
bool outgoing_may_open(const char *path, int flags);

/* --- error-hints.c --- */

void refusal_load(void);
/* Call it after CREATE DATABASE. A project's templates have another locale provider than initdb's default. */
void warn_of_ignored_collation(void);

/* --- extension.c --- */

void extension_load(void);
/* Opens an extension's control file with `trusted = true` appended. Returns NULL if the file needs no change. */
FILE *extension_open(const char *path);
/*
 * Looks up why an owner may not create the extension that Postgres' message names. Returns false if no reason is
 * configured.
 */
bool extension_refusal(const char *message, char *reason, size_t size);

/* Tells a cluster's agent, by an empty file, that the project uses this library or control file. */
void extension_note_use(const char *name, const char *suffix);
/* Returns whether the operator has allowed the extension. */
bool extension_is_allowed(const char *name);
/* Returns the query that selects the GRANT for the settings of loaded libraries, or NULL. */
const char *extension_settings_query(void);

/* --- extension-code.c --- */

/* Call it after Postgres has loaded its libraries, so that its function hook is the last to change a call. */
void extension_code_install(void);
/* `owner` is 0 if the function does not exist. An aggregate does not count as compiled. */
struct function_facts {
	uint32_t owner;
	bool is_definer, is_compiled;
};
struct function_facts facts_of_function(uint32_t function);

/* --- extension-script.c --- */

/* Runs CREATE EXTENSION or ALTER EXTENSION, in place of standard_ProcessUtility. */
void extension_statement_run(void *planned, const char *query, bool read_only, int context, void *parameters,
                             void *environment, void *receiver, void *completion);
/* Returns whether a call of the function would run a user's code with the superuser rights of a script. */
bool is_user_code_in_script(uint32_t function);

/* --- extension-lock.c --- */

void extension_lock_install(void);
/* Call it before a statement that runs a script of this extension. An abort releases the lock too. */
void extension_lock_catalogs(const char *name);
void extension_unlock_catalogs(void);
/* Waits for running scripts, if needed. A transaction callback calls it first if no wait may follow its own work. */
void extension_lock_commit(int event);

/* --- extension-grants.c --- */

void extension_grant_to_owners(uint32_t extension);
/* Runs GRANT or REVOKE, in place of standard_ProcessUtility. */
void extension_grant_run(void *planned, const char *query, bool read_only, int context, void *parameters,
                         void *environment, void *receiver, void *completion);

/* --- installed.c --- */

void installed_load(void);
/*
 * Redirects a path in Postgres' library or extension directory to the matching file of an installed extension package.
 * Returns `path` itself if no redirection applies. The result is valid until the next call.
 */
const char *installed_path(const char *path);
/*
 * Returns whether `path` is the control file of an extension package's main extension, the one with the package's name.
 */
bool installed_is_main_control(const char *path);
DIR *installed_opendir(const char *path);
/* Builds the hint for an error about a missing extension or library. Returns false for other errors. */
bool installed_hint(const char *source_file, const char *message_id, const char *message, char *hint, size_t size);

/* --- vulnerabilities.c --- */

void vulnerabilities_install(void);

/* --- platform-request.c --- */

void question_load(void);
/*
 * SQL functions send a request to the platform by reading a virtual file. `question_is` tests whether `path` names such
 * a file. `question_open` sends the request, and returns a stream with the response, or NULL with errno set.
 */
bool question_is(const char *path);
FILE *question_open(const char *path);

#endif
