# Plots the samples of `make bench SUITE=degraded`: gnuplot -c degraded.gnuplot DIRECTORY >plot.svg
set terminal svg size 900,340 dynamic font "sans-serif,12" background "white"
set multiplot layout 1,3 title "The p90 latency of clients in each second. The fault begins at 0"
set xlabel "Seconds"
set xtics 20
set ylabel "Milliseconds"
set logscale y
set yrange [1:100000]
set grid ytics
set datafile separator ","
set style data lines

faults = "slow-syncs-leader frozen-disk-follower starved-leader"
array titles = ["The leader's syncs take 400 ms", "A follower's disk is frozen", "The leader gets 5 % of a CPU"]
do for [i = 1:3] {
    samples = ARG1 . "/" . word(faults, i)
    set title titles[i]
    plot samples . "-etcd.csv" title "etcd" linecolor "gray" linewidth 2, \
        samples . "-MetaStore.csv" title "MetaStore" linetype 6 linewidth 2
    unset ylabel
}
