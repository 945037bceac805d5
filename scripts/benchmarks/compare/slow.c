/* Runs a command with a slow network and a slow disk, whatever language the command is written in.
 *
 *     slow FILE COMMAND...
 *
 * The command gets a network namespace of its own, in which each packet to 127.0.0.1 waits in this
 * process. So does each fsync and fdatasync, before the kernel runs it. FILE holds a `struct delays`,
 * which the command may change at any time. This needs root, and Linux 5.19 or later.
 *
 * It is in C because it shares the cores with what it measures, and sees every packet.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/if_tun.h>
#include <linux/seccomp.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { SLOTS = 4096, MTU = 9000, IDLE_NS = 500000000 };

struct delays {
    int64_t one_way_ns;
    int64_t sync_ns;
};

/* When the items of a ring are due. They leave in the order of their arrival. */
struct queue {
    uint64_t first;
    uint64_t end;
    int64_t due_ns[SLOTS];
};

static struct queue packets, syncs;
static char packet_data[SLOTS][MTU];
static ssize_t packet_sizes[SLOTS];
static uint64_t sync_ids[SLOTS];

static const char ROUTES[] =
    "set -e\n"
    "ip link set lo up\n"
    "ip link set slow0 mtu 9000 txqueuelen 4096 up\n"
    "ip address add 192.0.2.1/32 dev slow0\n" /* or getaddrinfo finds no IPv4 */
    "cd /proc/sys/net/ipv4/conf\n"
    "echo 1 >slow0/route_localnet\n"
    "echo 1 >slow0/accept_local\n"
    "echo 0 >slow0/rp_filter\n"
    "echo 0 >all/rp_filter\n"
    /* What a local process sends goes to the device. What comes from the device is delivered. */
    "ip route add 127.0.0.1 dev slow0 src 127.0.0.1 table 9\n"
    "ip rule add pref 1 iif lo lookup 9\n"
    "ip rule add pref 2 lookup local\n"
    "ip rule del pref 0\n";

static void require(int holds, const char *what) {
    if (!holds) {
        perror(what);
        exit(2);
    }
}

static int64_t now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * INT64_C(1000000000) + time.tv_nsec;
}

/* Returns the slot of a new item. */
static size_t push(struct queue *queue, int64_t delay_ns) {
    require(queue->end - queue->first < SLOTS, "slow: too much is waiting");
    size_t slot = queue->end++ % SLOTS;
    queue->due_ns[slot] = now_ns() + delay_ns;
    return slot;
}

/* Returns the time until the first item is due, but at most `limit_ns`. */
static int64_t left_ns(const struct queue *queue, int64_t limit_ns) {
    if (queue->first == queue->end)
        return limit_ns;
    int64_t left = queue->due_ns[queue->first % SLOTS] - now_ns();
    if (left < 0)
        return 0;
    return left < limit_ns ? left : limit_ns;
}

static int divert_packets(void) {
    require(unshare(CLONE_NEWNET) == 0, "slow: a network namespace");
    struct ifreq device = {.ifr_name = "slow0", .ifr_flags = IFF_TUN | IFF_NO_PI};
    int tun = open("/dev/net/tun", O_RDWR | O_CLOEXEC);
    require(tun >= 0 && ioctl(tun, TUNSETIFF, &device) == 0, "slow: /dev/net/tun");
    require(system(ROUTES) == 0, "slow: the routes");
    return tun;
}

static int divert_syncs(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog program = {sizeof rules / sizeof *rules, rules};
    /* Go preempts with signals, each of which would otherwise begin the wait anew. */
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    int calls = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
    require(calls >= 0, "slow: seccomp");
    return calls;
}

static void pass_on_what_is_due(int tun, int calls) {
    while (left_ns(&packets, IDLE_NS) == 0) {
        size_t slot = packets.first++ % SLOTS;
        require(write(tun, packet_data[slot], packet_sizes[slot]) > 0, "slow: a packet");
    }
    while (left_ns(&syncs, IDLE_NS) == 0) {
        struct seccomp_notif_resp answer = {
            .id = sync_ids[syncs.first++ % SLOTS],
            .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE,
        };
        ioctl(calls, SECCOMP_IOCTL_NOTIF_SEND, &answer); /* fails if the caller was killed */
    }
}

static void delay_until_exit(pid_t child, int tun, int calls, const volatile struct delays *delays) {
    int ended = syscall(SYS_pidfd_open, child, 0);
    require(ended >= 0, "slow: pidfd_open");
    struct pollfd polled[] = {{tun, POLLIN, 0}, {calls, POLLIN, 0}, {ended, POLLIN, 0}};
    prctl(PR_SET_TIMERSLACK, 1);
    while (!polled[2].revents) {
        if (polled[0].revents & POLLIN) {
            size_t slot = push(&packets, delays->one_way_ns);
            packet_sizes[slot] = read(tun, packet_data[slot], MTU);
            require(packet_sizes[slot] > 0, "slow: a packet");
        }
        struct seccomp_notif call = {0};
        if (polled[1].revents & POLLIN && ioctl(calls, SECCOMP_IOCTL_NOTIF_RECV, &call) == 0)
            sync_ids[push(&syncs, delays->sync_ns)] = call.id;
        pass_on_what_is_due(tun, calls);
        struct timespec timeout = {0, left_ns(&syncs, left_ns(&packets, IDLE_NS))};
        require(ppoll(polled, 3, &timeout, NULL) >= 0, "slow: ppoll");
    }
}

int main(int argc, char **argv) {
    require(argc > 2, "usage: slow FILE COMMAND...");
    int file = open(argv[1], O_RDONLY | O_CLOEXEC);
    struct delays *delays = mmap(NULL, sizeof *delays, PROT_READ, MAP_SHARED, file, 0);
    require(delays != MAP_FAILED, argv[1]);
    int tun = divert_packets();
    int calls = divert_syncs();
    pid_t child = fork();
    require(child >= 0, "slow: fork");
    if (child == 0)
        require(execvp(argv[2], argv + 2) == 0, argv[2]);
    delay_until_exit(child, tun, calls, delays);
    int status;
    waitpid(child, &status, 0);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 1;
}
