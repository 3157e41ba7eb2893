# Plots the output of `make bench SUITE=overload`: gnuplot -c overload.gnuplot TABLE >plot.svg
set terminal svg size 900,420 dynamic font "sans-serif,12" background "white"
set title "Another client's worst p99 while one client floods the leader (no bar: a member was killed)"
set ylabel "Milliseconds"
set logscale y
set yrange [1:*]
set grid ytics
set xtics rotate by -30 nomirror
set key outside
set style data histograms
set style fill solid noborder
set datafile separator "|"

rows = "<sed -n 's/[*]//g; /worst p99/s,/leader,,p' " . ARG1
plot rows using 5 title "etcd" linecolor "gray", "" using 6:xtic(2) title "MetaStore" linetype 6
