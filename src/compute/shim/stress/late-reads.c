/*
 * A test library, loaded after the shim, that provokes a race between reading a page and evicting it. It occasionally
 * delays a read until another process has read the whole file twice. By then, the page that the shim had found to be
 * cached has been evicted. preadv is never delayed, because the shim calls it while holding a checksum lock.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <sys/wait.h>
#include <unistd.h>

/*
 * Reads the whole relation file twice, to force the shim to evict pages. It opens the file by path instead of reusing
 * the descriptor of the delayed read, which may belong to the shared base's file.
 */
static void read_all(void)
{
	int fd = open("base/5/16384", O_RDWR);
	static char page[8192];
	ssize_t (*shim_read)(int, void *, size_t, off_t);
	*(void **)&shim_read = dlsym(RTLD_DEFAULT, "pread64");
	off_t length = lseek(fd, 0, SEEK_END);
	for (int round = 0; round < 2; round++)
		for (off_t at = 0; at < length; at += sizeof page)
			shim_read(fd, page, sizeof page, at);
}

ssize_t pread(int fd, void *to, size_t length, off_t offset)
{
	static unsigned reads;
	if (reads < 1u << 31 && ++reads % 400 == 0) {
		pid_t child = fork();
		if (child == 0) {
			reads = 1u << 31; /* turn off read delays in the child process, by setting the counter to its limit */
			read_all();
			_exit(0);
		}
		while (waitpid(child, NULL, 0) < 0 && errno == EINTR)
			;
	}
	return syscall(SYS_pread64, fd, to, length, offset);
}
