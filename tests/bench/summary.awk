# Turns the rows of the workload `requests` into one table. Reads the output of `make bench`.
BEGIN { FS = " *[|] *" }

$2 == "requests" && $4 == "CPU ms" { requests[++count] = $3 }
$2 == "requests" { figures[$3, $4] = $6 " (" $5 ")" }

END {
    print "| MetaStore (etcd) | Requests per second | p50 ms | p99 ms | CPU ms per request |"
    print "|---|--:|--:|--:|--:|"
    for (i = 1; i <= count; i++) {
        name = requests[i]
        print "| " name " | " figures[name, "1/s"] " | " figures[name, "p50 ms"] " | " \
            figures[name, "p99 ms"] " | " figures[name, "CPU ms"] " |"
    }

    print ""
    print "A member's own memory peaked at " figures["peak memory", "MiB"] " MiB, or at " \
        figures["peak resident memory", "MiB"] " MiB with mapped files."
}
