# Plots the samples of a run with --nodes: gnuplot -c plot.gnuplot MetaStore.csv >plot.svg
set terminal svg size 900,520 dynamic font "sans-serif,12" background "white"
set datafile separator comma
set datafile columnheaders
set multiplot layout 2,1
set style data lines
set grid
set lmargin 9
set rmargin 20
set key at screen 1, graph 1 samplen 2
set xrange [0:*] noextend
set yrange [0:*]

set title "Latency per sample (ms)"
plot ARG1 using ($1/60):3 title "maximum" linecolor "gray", "" using ($1/60):4 title "watch lag p99", "" using ($1/60):2 title "p99" linetype 6

set title "Memory and disk (MiB)"
set xlabel "Minutes"
plot ARG1 using ($1/60):7 title "data directory", "" using ($1/60):6 title "memory"
