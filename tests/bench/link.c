// A long link for link.py: returns each IPv4 packet of a TUN device after a delay, with its addresses swapped. So a
// connection to the device's peer reaches this machine, and TCP and QUIC see real round trips.
//
//     link DEVICE MILLISECONDS_ONE_WAY MBIT_PER_SECOND

#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

// More packets than any window allows, so the link loses none.
enum { SLOTS = 1 << 15, MTU = 1500 };

struct packet {
    double due;
    ssize_t length;
    unsigned char bytes[MTU];
};

// One for each direction.
static struct queue {
    struct packet packets[SLOTS];
    unsigned long first, end;
    double free_at;
} queues[2];

static double read_clock(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

int main(int count, char **arguments) {
    if (count != 4) return 2;
    double delay = atof(arguments[2]) / 1e3, rate = atof(arguments[3]) * 1e6 / 8;
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    strncpy(request.ifr_name, arguments[1], IFNAMSIZ - 1);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) < 0) {
        perror("/dev/net/tun");
        return 1;
    }
    for (;;) {
        struct packet packet;
        while ((packet.length = read(device, packet.bytes, MTU)) > 0) {
            // The top bit of the source port gives the direction: servers have the lower ports.
            struct queue *queue = &queues[packet.bytes[20] >> 7];
            if (packet.bytes[0] != 0x45 || queue->end - queue->first == SLOTS) continue;
            unsigned char source[4]; // a swap leaves all checksums valid
            memcpy(source, packet.bytes + 12, 4);
            memcpy(packet.bytes + 12, packet.bytes + 16, 4);
            memcpy(packet.bytes + 16, source, 4);
            double now = read_clock();
            queue->free_at = (queue->free_at > now ? queue->free_at : now) + packet.length / rate;
            packet.due = queue->free_at + delay;
            queue->packets[queue->end++ % SLOTS] = packet;
        }
        int is_idle = 1;
        for (struct queue *queue = queues; queue < queues + 2; queue++) {
            for (double now = read_clock(); queue->first < queue->end; queue->first++) {
                struct packet *next = &queue->packets[queue->first % SLOTS];
                if (next->due > now) break;
                if (write(device, next->bytes, next->length) < 0) perror("write");
            }
            is_idle &= queue->first == queue->end;
        }
        if (is_idle) poll(&(struct pollfd){.fd = device, .events = POLLIN}, 1, -1);
        else usleep(500);
    }
}
