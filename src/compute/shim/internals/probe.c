/*
 * Checks at start that this Postgres is one that layouts.h and symbols.h describe. The header check (check/check.c)
 * does not see a user's own build, or a major whose headers are unavailable. A wrong layout could run a statement as
 * the superuser or overwrite memory, so the server exits instead. The reason is in its log, which the platform reports.
 *
 * Each probe makes Postgres build a structure with known contents, and reads it through the shim's layout.
 */
#include <string.h>

#include "../sessions/session.h"
#include "../shim.h"

#define NEXT_STEP "use an unmodified build of Postgres %d to %d (--pg-bin-dir), or upgrade Strata"

static const char *current_probe;

static _Noreturn void reject(const char *format, const char *value)
{
	char reason[200];
	snprintf(reason, sizeof reason, format, value);
	shim_log("this Postgres is not supported: %s: " NEXT_STEP, reason, FIRST_MAJOR, LAST_MAJOR);
	exit(1);
}

static void require_symbol(const volatile void *address, const char *name)
{
	if (address == NULL)
		reject("it does not export %s", name);
}

/*
 * Checks that this Postgres exports the symbols that the shim needs. If `major` is 0, checks only the symbols that all
 * Postgres major versions have.
 */
static void require_symbols(int major)
{
#define FUNCTION(result, name, parameters) require_symbol((void *)&name, #name);
#define VARIABLE(type, name) require_symbol(&name, #name);
#define ARRAY VARIABLE
#define SINCE(first, ...) \
	if (major >= first) { \
		__VA_ARGS__       \
	}
#define BEFORE(end, ...)             \
	if (major != 0 && major < end) { \
		__VA_ARGS__                  \
	}
#define UNCHECKED(...)
#define ASSUME(condition)
#include "symbols.h"
#include "undefine.h"
}

static bool equals(const char *text, const char *expected) { return text != NULL && strcmp(text, expected) == 0; }

static bool probe_planned_statement(void)
{
	const char *query = ";LOAD 'l';";
	List *statements = pg_parse_query(query);
	RawStmt *raw = list_nth(statements, 0);
	/*
	 * The system catalogs are not available during this startup check. Analyzing and planning a utility statement is
	 * safe anyway, because neither step reads a catalog.
	 */
	statements->elements[0].ptr_value = transformTopLevelStmt(make_parsestate(NULL), raw);
	struct planned_utility utility = utility_of(list_nth(pg_plan_queries(statements, query, 0, NULL), 0));
	return utility.statement == raw->stmt && utility.location == 1 && utility.length == 8;
}

static bool probe_create_publication(void)
{
	const CreatePublicationStmt *all = parse_example("CREATE PUBLICATION p FOR ALL TABLES");
	const CreatePublicationStmt *some = parse_example("CREATE PUBLICATION p FOR TABLE t");
	if (!equals(all->pubname, "p") || !all->for_all_tables || some->for_all_tables || some->pubobjects->length != 1)
		return false;
	if (server_major() < 19)
		return true;
	const CreatePublicationStmt *sequences = parse_example("CREATE PUBLICATION p FOR ALL SEQUENCES");
	return sequences->for_all_sequences && !all->for_all_sequences && !some->for_all_sequences;
}

static bool probe_alter_publication(void)
{
	const AlterPublicationStmt *some = parse_example("ALTER PUBLICATION p SET TABLE t");
	if (!equals(some->pubname, "p") || some->pubobjects->length != 1)
		return false;
	if (server_major() < 19)
		return true;
	const AlterPublicationStmt *tables = parse_example("ALTER PUBLICATION p SET ALL TABLES");
	const AlterPublicationStmt *sequences = parse_example("ALTER PUBLICATION p SET ALL SEQUENCES");
	return tables->for_all_tables && sequences->for_all_sequences && !some->for_all_tables && !some->for_all_sequences;
}

static bool probe_publication_objects(void)
{
	const CreatePublicationStmt *statement =
	    parse_example("CREATE PUBLICATION p FOR TABLE a, TABLE b WHERE (true), TABLES IN SCHEMA s");
	const PublicationObjSpec *plain = list_nth(statement->pubobjects, 0);
	const PublicationObjSpec *filtered = list_nth(statement->pubobjects, 1);
	const PublicationObjSpec *schema = list_nth(statement->pubobjects, 2);
	return plain->pubobjtype == PUBLICATIONOBJ_TABLE && plain->pubtable->whereClause == NULL &&
	       filtered->pubtable->whereClause != NULL && schema->pubobjtype != PUBLICATIONOBJ_TABLE;
}

static bool probe_changes_of_owner(void)
{
	const AlterOwnerStmt *alter = parse_example("ALTER PUBLICATION p OWNER TO r");
	const ReassignOwnedStmt *reassign = parse_example("REASSIGN OWNED BY a, b TO r");
	int role_type = ((const Node *)list_nth(reassign->roles, 0))->type;
	return equals(((const String *)alter->object)->sval, "p") && reassign->roles->length == 2 &&
	       ((const Node *)alter->newowner)->type == role_type && ((const Node *)reassign->newrole)->type == role_type;
}

static bool probe_named_statements(void)
{
	const LoadStmt *load = parse_example("LOAD 'l'");
	const CreateExtensionStmt *extension = parse_example("CREATE EXTENSION e");
	const CreateEventTrigStmt *trigger = parse_example("CREATE EVENT TRIGGER t ON sql_drop EXECUTE FUNCTION f()");
	return equals(load->filename, "l") && equals(extension->extname, "e") && equals(trigger->trigname, "t");
}

static bool probe_backend_types(void)
{
	return find_backend_type(BACKGROUND_WORKER) >= 0 && find_backend_type(WAL_RECEIVER) >= 0;
}

static bool probe_hash_tables(void)
{
	void *table = create_oid_table("strata start probe", sizeof(Oid));
	bool is_found = find_table("strata start probe") == table;
	hash_destroy(table);
	return is_found;
}

static config_generic *find_setting(const char *name)
{
	if (server_major() >= 16)
		return find_option(name, false, true, ERROR);
	for (int i = 0; i < GetNumConfigOptions(); i++)
		if (equals(get_guc_variables()[i]->name, name))
			return get_guc_variables()[i];
	return NULL;
}

/*
 * Checks the shim's layout of Postgres' GUC structures, including the two check hooks that session-settings.c
 * overwrites.
 */
static bool probe_settings(void)
{
	const config_generic *seed = find_setting("seed");
	return seed->vartype == PGC_REAL && *config_real_check_hook(seed) == check_random_seed &&
	       *config_bool_check_hook(find_setting("transaction_read_only")) == check_transaction_read_only &&
	       (find_setting("data_directory")->flags & GUC_SUPERUSER_ONLY()) != 0;
}

/*
 * Checks that the shim finds pg_prepared_statement in Postgres' table of built-in functions. session-statements.c
 * overwrites that entry.
 */
static bool probe_builtins(void)
{
	const FmgrBuiltin *builtin = find_builtin(F_PG_PREPARED_STATEMENT);
	return builtin != NULL && builtin->func == pg_prepared_statement;
}

static const struct {
	const char *subject;
	bool (*passes)(void);
} probes[] = {
    {"PlannedStmt", probe_planned_statement},
    {"CreatePublicationStmt", probe_create_publication},
    {"AlterPublicationStmt", probe_alter_publication},
    {"PublicationObjSpec", probe_publication_objects},
    {"AlterOwnerStmt or ReassignOwnedStmt", probe_changes_of_owner},
    {"LoadStmt, CreateExtensionStmt or CreateEventTrigStmt", probe_named_statements},
    {"BackendType", probe_backend_types},
    {"HTAB or MemoryContextData", probe_hash_tables},
    {"config_generic", probe_settings},
    {"fmgr_builtins", probe_builtins},
};

/* Also handles SIGSEGV, because a wrong layout can make a probe follow an invalid pointer. */
static void reject_layout(int signal)
{
	(void)signal;
	reject("its %s has an unknown layout", current_probe);
}

/*
 * Runs the startup checks, as the first of the shim's hooks that Postgres calls. Postgres has read its settings by
 * then, and has started no other process.
 */
static void on_start(void)
{
	if (server_major() < FIRST_MAJOR || server_major() > LAST_MAJOR)
		reject("its version is %s", GetConfigOption("server_version", false, false));
	require_symbols(server_major());
	struct sigaction before;
	sigaction(SIGSEGV, &(struct sigaction){.sa_handler = reject_layout}, &before);
	for (size_t i = 0; i < sizeof probes / sizeof *probes; i++) {
		current_probe = probes[i].subject;
		if (!probes[i].passes())
			reject_layout(0);
	}
	sigaction(SIGSEGV, &before, NULL);
}

void probe_load(void)
{
	require_symbols(0);
	shmem_startup_hook = on_start;
}
