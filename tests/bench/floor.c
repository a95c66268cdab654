/* The floor of a hit: answers each read with a constant of 1 KiB, and parses nothing. What it costs is the kernel's.
 *
 *     floor epoll|io_uring
 *
 * Prints its address on stdout. In C, because Rust has no io_uring without unsafe code. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <liburing.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#define BODY 1024
#define AT_ONCE 256

static char request[4096], response[2 * BODY];
static int length;

static int with_epoll(int listener) {
    int all = epoll_create1(0);
    struct epoll_event event = {EPOLLIN, {.fd = listener}}, ready[AT_ONCE];
    if (epoll_ctl(all, EPOLL_CTL_ADD, listener, &event)) return 1;
    for (;;) {
        int count = epoll_wait(all, ready, AT_ONCE, -1);
        for (int at = 0; at < count; at++) {
            int client = ready[at].data.fd;
            if (client == listener) {
                event = (struct epoll_event){EPOLLIN | EPOLLET, {.fd = accept4(listener, 0, 0, SOCK_NONBLOCK)}};
                epoll_ctl(all, EPOLL_CTL_ADD, event.data.fd, &event);
                continue;
            }
            ssize_t came = recv(client, request, sizeof request, 0);
            if (came > 0) send(client, response, length, MSG_NOSIGNAL);
            else if (came == 0 || errno != EAGAIN) close(client);
        }
    }
}

/* One system call for all clients that are ready. A completion names its socket; that of a send names none. */
static int with_io_uring(int listener) {
    struct io_uring ring;
    if (io_uring_queue_init(4 * AT_ONCE, &ring, IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN)) return 1;
    struct io_uring_sqe *order = io_uring_get_sqe(&ring);
    io_uring_prep_multishot_accept(order, listener, 0, 0, 0);
    order->user_data = listener;
    for (;;) {
        io_uring_submit_and_wait(&ring, 1);
        for (struct io_uring_cqe *done; !io_uring_peek_cqe(&ring, &done); io_uring_cqe_seen(&ring, done)) {
            int client = done->user_data;
            if (client == 0) continue;
            if (client == listener) {
                client = done->res;
            } else if (done->res <= 0) {
                close(client);
                continue;
            } else {
                order = io_uring_get_sqe(&ring);
                io_uring_prep_send(order, client, response, length, MSG_NOSIGNAL);
                order->flags |= IOSQE_CQE_SKIP_SUCCESS;
                order->user_data = 0;
            }
            order = io_uring_get_sqe(&ring);
            io_uring_prep_recv(order, client, request, sizeof request, 0);
            order->ioprio |= IORING_RECVSEND_POLL_FIRST;
            order->user_data = client;
        }
    }
}

int main(int count, char **arguments) {
    length = BODY + sprintf(response, "HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n", BODY);
    int listener = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
    struct sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}, {0}};
    socklen_t size = sizeof address;
    setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
    if (count != 2 || bind(listener, (void *)&address, size) || listen(listener, AT_ONCE)) return 1;
    getsockname(listener, (void *)&address, &size);
    printf("127.0.0.1:%d\n", ntohs(address.sin_port));
    fflush(stdout);
    return strcmp(arguments[1], "epoll") ? with_io_uring(listener) : with_epoll(listener);
}
