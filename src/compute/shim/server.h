/*
 * What several parts of the shim use of Postgres itself: in other programs its functions and variables have no address. The same in 15 to 19 (utils/elog.h, miscadmin.h, tcop/utility.h).
 */
#ifndef STRATA_SERVER_H
#define STRATA_SERVER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

typedef uint32_t Oid;
#define BOOTSTRAP_SUPERUSER 10

/* Codes are SQLSTATEs: six bits for each character, the first lowest. */
#define WARNING 19
#define ERROR 21
#define FATAL 22
#define INSUFFICIENT_PRIVILEGE (4 | 2 << 6 | 5 << 12 | 0 << 18 | 1 << 24) /* 42501 */
#define READ_ONLY_TRANSACTION (2 | 5 << 6 | 0 << 12 | 0 << 18 | 6 << 24)    /* 25006 */
#define FEATURE_NOT_SUPPORTED (('A' - '0') << 6)                          /* 0A000 */
#define CONNECTION_FAILURE (8 << 6 | 6 << 24)                             /* 08006 */
#define NOT_IN_PREREQUISITE_STATE (5 | 5 << 6)                            /* 55000 */
#define OUT_OF_MEMORY (5 | 3 << 6 | 2 << 12)                              /* 53200 */
extern bool errstart(int level, const char *domain) __attribute__((weak));
extern int errcode(int code) __attribute__((weak));
extern int errmsg(const char *format, ...) __attribute__((weak));
extern int errhint(const char *format, ...) __attribute__((weak));
extern void errfinish(const char *file, int line, const char *function) __attribute__((weak));

/* The beginning of ErrorData (utils/elog.h, the same in 15 to 19). */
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

extern bool RecoveryInProgress(void) __attribute__((weak));
extern const char *GetConfigOption(const char *name, bool missing_ok, bool restricted) __attribute__((weak));

static inline int server_major(void)
{
	static int major;
	if (major == 0)
		major = atoi(GetConfigOption("server_version_num", false, false)) / 10000;
	return major;
}

/* `level` is ERROR or FATAL. */
__attribute__((noreturn)) static inline void raise_error(int level, int code, const char *message)
{
	errstart(level, NULL);
	errcode(code);
	errmsg("%s", message);
	errfinish(__FILE__, __LINE__, __func__);
	__builtin_unreachable();
}

/* In whose name things are done; the flag is as in a function with SECURITY DEFINER. */
#define LOCAL_USER_CHANGE 1
extern Oid GetSessionUserId(void) __attribute__((weak));
extern void GetUserIdAndSecContext(Oid *user, int *context) __attribute__((weak));
extern void SetUserIdAndSecContext(Oid user, int context) __attribute__((weak));

typedef void utility_function(void *planned, const char *query, bool read_only, int context, void *parameters, void *environment, void *receiver,
                              void *completion);
extern utility_function *ProcessUtility_hook __attribute__((weak));
extern utility_function standard_ProcessUtility __attribute__((weak));
/* The context of a whole statement; what one is made of has another. */
#define TOP_LEVEL 0

/* Puts `hook` before those that are there, and gives what it is to call next; NULL in other programs. */
static inline utility_function *hook_utility(utility_function *hook)
{
	if (&ProcessUtility_hook == NULL || standard_ProcessUtility == NULL)
		return NULL;
	utility_function *next = ProcessUtility_hook != NULL ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = hook;
	return next;
}

/* The end of PlannedStmt (nodes/plannodes.h). The location is in the query's text, or -1. A length of 0 means the rest. */
struct planned_utility {
	void *statement;
	int location, length;
};

static inline struct planned_utility utility_of(void *planned)
{
	int major = server_major();
	void **statement = (void *)((char *)planned + (major >= 19 ? 160 : major >= 18 ? 144 : major >= 16 ? 120 : 112));
	/* From 19 on, two lists lie between the statement and its location. */
	const int *location = (void *)(statement + (major >= 19 ? 3 : 1));
	return (struct planned_utility){*statement, location[0], location[1]};
}

/* What kind of statement it is: a number that each major has anew, by its name. */
extern int CreateCommandTag(void *statement) __attribute__((weak));
extern int GetCommandTagEnum(const char *name) __attribute__((weak));

#endif
