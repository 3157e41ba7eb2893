# Summarises the workload `requests` in one Markdown table, with a column for each store. Reads the
# output of `make bench`.
#
#   awk -f summary.awk LOG               the table of docs/design/performance.md
#   awk -v brief=1 -f summary.awk LOG    the README's table, with the latency and the CPU time of
#                                        only the first kind of request
BEGIN { FS = " *[|] *" }

$2 == "requests" && $4 == "CPU ms" { requests[++count] = $3 }
$2 == "requests" {
    etcd[$3, $4] = $5
    metastore[$3, $4] = $6
}

function with_comma(number) {
    if (number !~ /^[0-9][0-9][0-9][0-9]+$/) return number
    return substr(number, 1, length(number) - 3) "," substr(number, length(number) - 2)
}

function print_heading(text) { print "| **" text "** | | |" }

# `measure` and `unit` select a row of the input. `suffix` is printed after both figures.
function print_row(label, measure, unit, suffix) {
    print "| " label " | " with_comma(etcd[measure, unit]) suffix " | " \
        with_comma(metastore[measure, unit]) suffix " |"
}

function print_requests(heading, rows, unit, suffix,    i) {
    print_heading(heading)
    for (i = 1; i <= rows; i++) print_row(requests[i], requests[i], unit, suffix)
}

END {
    print "| Three members | etcd | MetaStore |"
    print "|---|--:|--:|"
    print_requests("Requests per second", count, "1/s", "")
    print_requests("p99 latency", brief ? 1 : count, "p99 ms", " ms")
    print_requests("CPU time per request, all members together", brief ? 1 : count, "CPU ms", " ms")

    print_heading("Peak memory per member")
    print_row("RSS", "peak resident memory", "MiB", " MiB")
    print_row("RSS without memory-mapped files", "peak memory", "MiB", " MiB")
}
