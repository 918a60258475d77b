/*
 * delay MICROSECONDS: creates the device delay0, and forwards each IPv4 packet routed to it through eth0 after that
 * delay. It replaces netem, which many kernels lack. Prints a line once the device exists.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <net/if.h>
#include <linux/if_tun.h>
#include <netinet/in.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define SLOTS 8192

static struct packet {
	long long due_ns;
	ssize_t length;
	unsigned char bytes[1500];
} queue[SLOTS];

static long long now_ns(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000000000LL + now.tv_nsec;
}

int main(int argc, char **argv)
{
	if (argc != 2)
		errx(2, "usage: delay MICROSECONDS");
	long long delay_ns = atoll(argv[1]) * 1000;
	struct ifreq device = {.ifr_name = "delay0", .ifr_flags = IFF_TUN | IFF_NO_PI};
	int in = open("/dev/net/tun", O_RDWR | O_NONBLOCK), out = socket(AF_INET, SOCK_RAW, IPPROTO_RAW);
	if (ioctl(in, TUNSETIFF, &device) < 0)
		err(1, "could not create delay0");
	if (setsockopt(out, SOL_SOCKET, SO_BINDTODEVICE, "eth0", 5) < 0)
		err(1, "could not bind to eth0");
	/* Use real-time priority, so that CPU contention does not add to the simulated delay. */
	sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1});
	prctl(PR_SET_TIMERSLACK, 1);
	puts("ready");
	fflush(stdout);
	for (unsigned first = 0, end = 0;;) {
		for (; end - first < SLOTS; end++) {
			struct packet *packet = &queue[end % SLOTS];
			if ((packet->length = read(in, packet->bytes, sizeof packet->bytes)) <= 0)
				break;
			packet->due_ns = now_ns() + delay_ns;
		}
		long long wait_ns = 0;
		for (; first != end && (wait_ns = queue[first % SLOTS].due_ns - now_ns()) <= 0; first++) {
			struct packet *packet = &queue[first % SLOTS];
			struct sockaddr_in to = {.sin_family = AF_INET};
			memcpy(&to.sin_addr, packet->bytes + 16, 4);
			if (packet->bytes[0] >> 4 == 4)
				sendto(out, packet->bytes, packet->length, 0, (struct sockaddr *)&to, sizeof to);
		}
		struct timespec wait = {wait_ns / 1000000000, wait_ns % 1000000000};
		ppoll(&(struct pollfd){.fd = in, .events = POLLIN}, 1, first == end ? NULL : &wait, NULL);
	}
}
