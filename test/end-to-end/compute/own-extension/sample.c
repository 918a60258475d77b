/* A library with a function, settings of each kind, and a worker that connects as the superuser. */
#include "postgres.h"

#include "access/xact.h"
#include "executor/spi.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "utils/guc.h"
#include "utils/snapmgr.h"

PG_MODULE_MAGIC;

PGDLLEXPORT void _PG_init(void);
PGDLLEXPORT void sample_main(Datum argument);

static int answer = 42;
static char *mode, *target, *hook, *database;

PG_FUNCTION_INFO_V1(sample_answer);
Datum sample_answer(PG_FUNCTION_ARGS) { PG_RETURN_INT32(answer); }

void _PG_init(void)
{
	BackgroundWorker worker = {.bgw_name = "sample",
	                           .bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION,
	                           .bgw_start_time = BgWorkerStart_RecoveryFinished,
	                           .bgw_restart_time = BGW_NEVER_RESTART,
	                           .bgw_library_name = "sample",
	                           .bgw_function_name = "sample_main"};
	DefineCustomIntVariable("sample.answer", "The answer.", NULL, &answer, 42, 0, 100, PGC_SUSET, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("sample.mode", "How to work.", NULL, &mode, "fast", PGC_SUSET, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("sample.target", "Where to write.", NULL, &target, "", PGC_SUSET, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("sample.hook", "A command to run.", NULL, &hook, "true", PGC_SUSET, 0, NULL, NULL, NULL);
	if (!process_shared_preload_libraries_in_progress)
		return;
	DefineCustomStringVariable("sample.database", "Where to work.", NULL, &database, "", PGC_POSTMASTER, 0, NULL, NULL,
	                           NULL);
	if (database[0] != '\0')
		RegisterBackgroundWorker(&worker);
}

void sample_main(Datum argument)
{
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnection(database, NULL, 0);
	StartTransactionCommand();
	AbortCurrentTransaction();
	StartTransactionCommand();
	SPI_connect();
	PushActiveSnapshot(GetTransactionSnapshot());
	SPI_execute("DO 'DECLARE job text; BEGIN FOR job IN TABLE sample.jobs LOOP EXECUTE job; END LOOP; END'", false, 0);
	SPI_finish();
	PopActiveSnapshot();
	CommitTransactionCommand();
}
