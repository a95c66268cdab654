#!/usr/bin/env python3
"""Measures the handover between edges without disks. Exits with 1 if a row misses its goal.

    tests/bench/handover.py PROGRAM [TRACE[:REQUESTS]...] [--responses N] [--size BYTES]

For each trace, four edges are replaced in turn, each after its successor has started. Traces are as for region.py.
Then one edge hands --responses to another. That is a time, so it needs an optimised build and an idle machine.
"""

import argparse
import concurrent.futures
import os
import pathlib
import re
import sys
import time

import servers
from region import AMPLE_MEMORY, CONNECTIONS, EDGES, Row, Setup, print_rows, read_requests, send_requests, sum_metric
from servers import PATIENCE, Failed, wait_until

HANDOVER_TIMEOUT = 20  # the default, in seconds
ENTRY_OVERHEAD = 3 << 10  # a generous allowance for the headers and the index of one response
MIB = 1 << 20


def stop_edge(edge):
    """Returns the peak of its memory."""
    edge.process.terminate()
    peak = 0

    def has_exited():
        nonlocal peak
        peak = max(peak, read_peak_memory(edge))
        return edge.process.poll() is not None

    wait_until(f"{edge.name} has exited", has_exited, HANDOVER_TIMEOUT + PATIENCE, pause=0.02)
    if edge.process.returncode:
        raise edge.ended()
    return peak


def read_peak_memory(edge):
    """The peak resident size in bytes, which includes the program's code; 0 once the process has ended."""
    found = re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{edge.process.pid}/status").read_text())
    return int(found[1]) << 10 if found else 0


def replay_trace(program, requests, is_replacing):
    """Returns the origin requests of each half, and the failures. The second half has a part for each start and stop.

    As behind a load balancer, an edge has clients from when it is a member until just before its SIGTERM.
    """
    paths = [path for path, _ in requests]
    memory = max(AMPLE_MEMORY, sum(size + ENTRY_OVERHEAD for size in dict(requests).values()))
    steps = 2 * EDGES
    bounds = [len(paths) * (steps + step) // (2 * steps) for step in range(steps + 1)]
    with Setup(program, requests) as setup, concurrent.futures.ThreadPoolExecutor(1) as pool:
        setup.start_edges(EDGES, memory)
        _, failures = send_requests(setup, setup.nodes, paths[:bounds[0]])
        first_half = setup.count_origin_requests()
        for step in range(steps):
            leaving = setup.nodes.pop(0) if is_replacing and step % 2 else None
            load = pool.submit(send_requests, setup, list(setup.nodes), paths[bounds[step]:bounds[step + 1]])
            if leaving:
                stop_edge(leaving)
            elif is_replacing:
                setup.add_edges(1, memory)
            failures += load.result()[1]
        kill_edges(setup)
        return first_half, setup.count_origin_requests() - first_half, failures


def kill_edges(setup):
    """SIGTERM would start another handover."""
    for edge in setup.nodes:
        edge.process.kill()


def measure_replacement(program, argument):
    requests = read_requests(argument)
    yield Row(pathlib.Path(argument).name, f"{len(requests):,} requests")
    counts = []
    for name, is_replacing in (("undisturbed", False), ("edges replaced", True)):
        first, second, failures = replay_trace(program, requests, is_replacing)
        counts.append(second)
        yield Row(f"  {name}: origin requests by half", f"{first:,} + {second:,}")
        yield Row("    failed requests", " ".join([str(len(failures)), *failures[:1]]), "0", not failures)
    ratio = counts[1] / max(counts[0], 1)
    yield Row("  replaced / undisturbed, second half", f"{ratio:.3f}", "at most 1.1", ratio <= 1.1)


def measure_move(program, count, size):
    """The time includes the start of the successor, because it starts to pull as soon as it is a member."""
    capacity = max(AMPLE_MEMORY, count * (size + ENTRY_OVERHEAD))
    limit = capacity * 5 // 4 + 256 * MIB
    settings = f'memory.limit = "{limit}B"'
    with Setup(program, [(f"/o/{number}", size) for number in range(count)]) as setup:

        def count_misses(edge):
            before = setup.count_origin_requests()
            setup.replay_trace("--target", f"http://{edge.address}", "--connections", CONNECTIONS)
            return setup.count_origin_requests() - before

        setup.start_edges(1, capacity, settings=settings)
        old, = setup.nodes
        count_misses(old)
        if evicted := count_misses(old):
            raise Failed(f"{evicted} responses do not fit into the first edge")
        yield Row(f"{count:,} responses of {size:,} bytes: memory", f"{read_peak_memory(old) // MIB:,} MiB")
        started = time.monotonic()
        setup.add_edges(1, capacity, settings=settings)
        old_peak = stop_edge(old)
        seconds = time.monotonic() - started
        new = setup.nodes[-1]
        yield Row("  from the successor's start to the exit", f"{seconds:.1f} s", f"under {HANDOVER_TIMEOUT} s",
                  seconds < HANDOVER_TIMEOUT)
        for result in ("moved", "skipped", "failed"):
            total = sum_metric([new], "edge_handover_responses_total", f'result="{result}"')
            yield Row(f"  {result}", f"{total:,}")
        for name, peak in (("old", old_peak), ("new", read_peak_memory(new))):
            yield Row(f"  peak memory of the {name} edge", f"{peak // MIB:,} MiB", f"under {limit // MIB:,} MiB",
                      peak < limit)
        lost = count_misses(new)
        yield Row("  fetched from the origin again", f"{lost:,}", "0", lost == 0)


def list_rows(options):
    try:
        for trace in options.traces:
            yield from measure_replacement(options.program, trace)
        if options.responses:
            yield from measure_move(options.program, options.responses, options.size)
    except (Failed, OSError) as failure:
        yield Row("the benchmark", str(failure), "runs to its end", False)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("traces", nargs="*", metavar="trace")
    parser.add_argument("--responses", type=int, default=100_000, help="0 skips the move (default: %(default)s)")
    parser.add_argument("--size", type=int, default=10 << 10, help="bytes in each body (default: %(default)s)")
    options = parser.parse_args()
    servers.open_more_files()
    servers.own_network()
    return print_rows(list_rows(options))


if __name__ == "__main__":
    sys.exit(main())
