/*
 * The settings that a transaction changes on one shard, which its other shards must get too. They are read from
 * Postgres' stack of each setting, so it does not matter what changed them.
 *
 * SETTINGS has the same entries in both directions. An entry is three strings, each ending in a zero byte:
 *
 *   the name
 *   "=" and the value that a commit would keep, or an empty string if the transaction has only set it locally
 *   "=" and the current value
 *
 * Instead of "=" and a value, "-" means that the setting was reset.
 */
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "routed.h"

/* The other settings named strata.* are variables of Strata's SQL functions, and belong to one shard. */
static const char *const client_settings[] = {"strata.scatter", "strata.multi_shard", "strata.consistent_reads",
                                              "strata.require_key", "strata.outbound"};
/* The bytes that session-settings.c needs for each setting, besides its name and value. */
#define SAVED_OVERHEAD_BYTES 8

static bool is_watching;
static struct bytes known, current;
static size_t lasting_bytes;

static const char *next_string(const char *text) { return strchr(text, '\0') + 1; }
static const char *next_entry(const char *entry) { return next_string(next_string(next_string(entry))); }

static bool is_shared(const char *name)
{
	for (size_t i = 0; i < sizeof client_settings / sizeof *client_settings; i++)
		if (strcasecmp(name, client_settings[i]) == 0)
			return true;
	/* Once a query has run, the only mode of a transaction that can change is READ ONLY. */
	if (strcmp(name, "transaction_read_only") == 0)
		return XactReadOnly;
	return strncmp(name, "strata.", strlen("strata.")) != 0 && strcmp(name, "seed") != 0 &&
	       strcmp(name, "transaction_isolation") != 0 && strcmp(name, "transaction_deferrable") != 0;
}

/* `stacked` points to a value in the setting's stack, or is NULL for the current value. */
static const char *text_of(config_generic *setting, const void *stacked)
{
	static char number[32];
	const char *text = number;
	if (setting->vartype == PGC_REAL)
		snprintf(number, sizeof number, "%.17g", stacked ? *(const double *)stacked : **config_real_variable(setting));
	else if (stacked == NULL)
		text = GetConfigOption(setting->name, false, false);
	else if (setting->vartype == PGC_BOOL)
		text = *(const bool *)stacked ? "on" : "off";
	else if (setting->vartype == PGC_INT)
		snprintf(number, sizeof number, "%d", *(const int *)stacked);
	else if (setting->vartype == PGC_STRING)
		text = *(const char *const *)stacked;
	else
		text = config_enum_lookup_by_value(setting, *(const int *)stacked);
	return text == NULL ? "" : text;
}

struct value {
	const void *stacked;
	int source;
	bool is_changed;
};

/* Finds the value that a commit would keep, as AtEOXact_GUC in guc.c does. */
static struct value lasting_value(const config_generic *setting)
{
	struct value value = {NULL, setting->source, false};
	for (const GucStack *stack = setting->stack; stack != NULL && !value.is_changed; stack = stack->prev) {
		if (stack->state == GUC_SET)
			value.is_changed = true;
		else if (stack->state == GUC_SET_LOCAL)
			value = (struct value){(const char *)stack + STACK_MASKED_OFFSET, PGC_S_SESSION, true};
		else
			value = (struct value){(const char *)stack + STACK_PRIOR_OFFSET, stack->source, false};
	}
	return value;
}

static void add_value(config_generic *setting, struct value value)
{
	if (value.is_changed)
		bytes_add(&current, value.source == PGC_S_SESSION ? "=" : "-", 1);
	add_string(&current, value.is_changed && value.source == PGC_S_SESSION ? text_of(setting, value.stacked) : "");
}

static void add_entry(config_generic *setting)
{
	if (setting->stack == NULL || !is_shared(setting->name))
		return;
	add_string(&current, setting->name);
	add_value(setting, lasting_value(setting));
	add_value(setting, (struct value){NULL, setting->source, true});
}

static void read_current(void)
{
	current.length = 0;
	if (is_watching)
		settings_visit(add_entry);
}

static void keep_current(void)
{
	struct bytes spare = known;
	known = current;
	current = spare;
}

static bool is_known(const char *entry, size_t size)
{
	for (const char *other = known.data; other < known.data + known.length; other = next_entry(other))
		if ((size_t)(next_entry(other) - other) == size && memcmp(other, entry, size) == 0)
			return true;
	return false;
}

void changes_watch(void) { is_watching = true; }

void changes_report(void)
{
	read_current();
	if (bytes_equal(&known, current.data, current.length))
		return;
	for (const char *entry = current.data; entry < current.data + current.length; entry = next_entry(entry))
		if (!is_known(entry, (size_t)(next_entry(entry) - entry)))
			routed_send(ABOUT_SETTINGS, entry, (size_t)(next_entry(entry) - entry));
	keep_current();
}

void changes_skip(void)
{
	read_current();
	keep_current();
}

/*
 * The shard that made the change has checked the privileges, unless the setting belongs to a library that it has not
 * loaded. Such a setting is checked here, and causes a warning if it is not allowed, as when Postgres loads a library.
 */
static void set(const char *name, const char *value, int action)
{
	bool is_built_in = strchr(name, '.') == NULL;
	set_config_option_ext(name, value[0] == '=' ? value + 1 : NULL, is_built_in ? PGC_SUSET : PGC_USERSET,
	                      PGC_S_SESSION, GetUserId(), action, true, is_built_in ? ERROR : WARNING, false);
}

static void apply(const char *entry)
{
	const char *lasting = next_string(entry), *value = next_string(lasting);
	if (lasting[0] != '\0')
		set(entry, lasting, GUC_ACTION_SET);
	if (strcmp(lasting, value) != 0)
		set(entry, value, GUC_ACTION_LOCAL);
}

/* An error ends the session, because Postgres is reading a message. */
void changes_apply(const char *entries, size_t length)
{
	const char *role = NULL;
	if (!IsTransactionState())
		return;
	for (const char *entry = entries; entry < entries + length; entry = next_entry(entry)) {
		if (strcmp(entry, "role") == 0)
			role = entry;
		else
			apply(entry);
	}
	/* The role comes last, because setting session_authorization resets it. */
	if (role != NULL)
		apply(role);
	changes_watch();
	changes_skip();
	caches_before_message('C');
}

static void count_lasting(config_generic *setting)
{
	struct value value = lasting_value(setting);
	if (value.source == PGC_S_SESSION)
		lasting_bytes += strlen(text_of(setting, value.stacked));
	if (value.source == PGC_S_SESSION || (setting->flags & GUC_CUSTOM_PLACEHOLDER()) != 0)
		lasting_bytes += strlen(setting->name) + SAVED_OVERHEAD_BYTES;
}

void changes_check_size(void)
{
	lasting_bytes = sizeof(uint32_t);
	if (is_watching)
		settings_visit(count_lasting);
	if (lasting_bytes > CARRIED_BYTES_MAX)
		routed_reject("ST-S012: the settings of the session exceed 64 kB",
		              "Set large values only for one transaction, with SET LOCAL.");
}

void changes_end_transaction(void)
{
	is_watching = false;
	known.length = 0;
}
