# Plots samples.csv of the current directory as SVG.
set terminal svg size 900,660 dynamic font "sans-serif,12" background "white"
set datafile separator comma
set datafile columnheaders
set multiplot layout 3,1
set style data lines
set grid
set lmargin 9
set rmargin 16
set key at screen 1, graph 1 samplen 2
set xrange [0:*] noextend
set yrange [0:*]

set title "Anonymous resident memory (MiB)"
plot for [i=0:2] "samples.csv" using ($1/60):4+2*i title "member ".i

set title "Data directory, including quarantined files (MiB)"
plot for [i=0:2] "samples.csv" using ($1/60):5+2*i title "member ".i

set title "Latency of 4 KiB writes, including retries (ms, per 10 s)"
set xlabel "Minutes"
set yrange [1:*]
set logscale y
plot "samples.csv" using ($1/60):3 title "maximum" linecolor "gray", "" using ($1/60):2 title "p99" linetype 6
