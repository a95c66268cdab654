// instructions.py preloads this, so that no time passes in the edge and none of its timers fires.

#include <stddef.h>
#include <sys/epoll.h>
#include <time.h>

// NOW is far ahead of the real clocks. Otherwise the kernel would end each wait for a deadline at once.
int clock_gettime(clockid_t clock, struct timespec *time) {
    (void)clock;
    *time = (struct timespec){.tv_sec = NOW};
    return 0;
}

// A timeout would wake the event loop for a timer that is never due.
int epoll_wait(int epoll, struct epoll_event *events, int count, int timeout) {
    return epoll_pwait(epoll, events, count, timeout == 0 ? 0 : -1, NULL);
}
