/* A client in which each connection waits for its reply. See __init__.py.

   Usage: client PORT MILLISECONDS [CONNECTIONS REQUEST_BYTES REQUESTS_FILE REPLY_FILE]...
   Prints a line for each group of connections: replies per second, and the median and 99th percentile in ms. */

#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

#define FILE_MAX_BYTES (1 << 24)
#define REPLIES_MAX (1 << 24)
#define EVENTS_MAX 256

typedef struct {
    char *requests, *reply;
    size_t requests_bytes, request_bytes, reply_bytes, next, count;
    float *latencies_ms;
} Group;

typedef struct {
    Group *group;
    int fd;
    size_t received_bytes;
    double sent_ms;
} Connection;

static double now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1e3 + now.tv_nsec / 1e6;
}

static char *read_file(const char *path, size_t *size) {
    FILE *file = fopen(path, "rb");
    if (file == NULL) {
        err(1, "%s", path);
    }
    char *data = malloc(FILE_MAX_BYTES);
    *size = fread(data, 1, FILE_MAX_BYTES, file);
    fclose(file);
    return data;
}

static void send_request(Connection *connection) {
    Group *group = connection->group;
    connection->received_bytes = 0;
    connection->sent_ms = now_ms();
    if (write(connection->fd, group->requests + group->next, group->request_bytes) != (ssize_t)group->request_bytes) {
        err(1, "write");
    }
    group->next = (group->next + group->request_bytes) % group->requests_bytes;
}

static void receive_reply(Connection *connection) {
    Group *group = connection->group;
    char data[1 << 16];
    ssize_t size = read(connection->fd, data, sizeof data);
    if (size <= 0 || connection->received_bytes + size > group->reply_bytes
        || memcmp(data, group->reply + connection->received_bytes, size) != 0) {
        errx(1, "unexpected reply: %.*s", size < 0 ? 0 : size < 100 ? (int)size : 100, data);
    }
    if ((connection->received_bytes += size) == group->reply_bytes && group->count < REPLIES_MAX) {
        group->latencies_ms[group->count++] = now_ms() - connection->sent_ms;
        send_request(connection);
    }
}

static void start_connection(int epoll_fd, int port, Group *group) {
    struct sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}};
    Connection *connection = malloc(sizeof *connection);
    *connection = (Connection){.group = group, .fd = socket(AF_INET, SOCK_STREAM, 0)};
    setsockopt(connection->fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    if (connect(connection->fd, (struct sockaddr *)&address, sizeof address) != 0) {
        err(1, "connect");
    }
    epoll_ctl(epoll_fd, EPOLL_CTL_ADD, connection->fd, &(struct epoll_event){EPOLLIN, {.ptr = connection}});
    send_request(connection);
}

static int compare(const void *a, const void *b) {
    return (*(const float *)a > *(const float *)b) - (*(const float *)a < *(const float *)b);
}

int main(int argc, char **argv) {
    int epoll_fd = epoll_create1(0), group_count = (argc - 3) / 4;
    Group *groups = calloc(group_count, sizeof *groups);
    for (int i = 0; i < group_count; i++) {
        char **args = argv + 3 + 4 * i;
        groups[i].request_bytes = atol(args[1]);
        groups[i].requests = read_file(args[2], &groups[i].requests_bytes);
        groups[i].reply = read_file(args[3], &groups[i].reply_bytes);
        groups[i].latencies_ms = calloc(REPLIES_MAX, sizeof(float));
    }
    double started_ms = now_ms(), took_ms = 0;
    for (int i = 0; i < group_count; i++) {
        for (int left = atoi(argv[3 + 4 * i]); left > 0; left--) {
            start_connection(epoll_fd, atoi(argv[1]), &groups[i]);
        }
    }
    for (double duration_ms = atof(argv[2]); took_ms < duration_ms; took_ms = now_ms() - started_ms) {
        struct epoll_event events[EVENTS_MAX];
        int count = epoll_wait(epoll_fd, events, EVENTS_MAX, 100);
        for (int i = 0; i < count; i++) {
            receive_reply(events[i].data.ptr);
        }
    }
    for (Group *group = groups; group < groups + group_count; group++) {
        float *sorted = group->latencies_ms;
        qsort(sorted, group->count, sizeof(float), compare);
        printf("%f %f %f\n", group->count * 1e3 / took_ms, sorted[group->count / 2], sorted[group->count * 99 / 100]);
    }
}
