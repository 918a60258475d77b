/*
 * Gives a running statement the `max_wal_size` that has grown with the buffers. The process that finishes a WAL segment
 * decides whether a checkpoint is due, but a session reloads its settings only between statements. One long load would
 * thus request checkpoints as if the buffers had not grown. Every process therefore uses the checkpointer's value.
 */
#include "buffers.h"

/* The checkpointer's `CheckPointSegments`, in shared memory. */
static _Atomic int *shared_segments;
static int checkpointer_type;

bool checkpoints_load(void)
{
	checkpointer_type = find_backend_type(CHECKPOINTER);
	shared_segments = checkpointer_type < 0 ? NULL : buffers_reserve(sizeof *shared_segments);
	if (shared_segments != NULL)
		*shared_segments = CheckPointSegments;
	return shared_segments != NULL;
}

void checkpoints_follow(void)
{
	int segments = *shared_segments;
	if (segments == CheckPointSegments)
		return;
	if (MyBackendType == checkpointer_type)
		*shared_segments = CheckPointSegments;
	else if (getpid() != config.postmaster)
		CheckPointSegments = segments;
}
