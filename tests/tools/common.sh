# shellcheck shell=bash
# Helpers for scripts that install tools. Progress goes to stderr, because callers read a path from
# stdout.

say() { echo "${SAY_AS:-${0##*/}}: $*" >&2; }
die() { say "$*" && exit 1; }

# as_root COMMAND…: sudo can prompt for a password only on a terminal.
as_root() {
  if [[ $(id -u) == 0 ]]; then "$@"; elif [[ -t 2 ]]; then sudo "$@"; else sudo -n "$@"; fi
}

apt_get() { as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq "$@" >/dev/null; }

# apt_install PACKAGE…
apt_install() {
  say "installing Debian packages: $*"
  apt_get update
  apt_get install -y --no-install-recommends "$@"
}

# ensure_packages COMMAND=PACKAGE…: installs the packages whose command is missing.
ensure_packages() {
  local pair missing=()
  for pair in "$@"; do
    PATH=$PATH:/usr/sbin:/sbin command -v "${pair%%=*}" >/dev/null || missing+=("${pair#*=}")
  done
  [[ ${#missing[@]} == 0 ]] || apt_install "${missing[@]}"
}

# find_or_unpack PACKAGE FILE: prints the directory of a binary such as /usr/sbin/nginx. If the
# binary is not installed, unpacks it from PACKAGE into the cache directory, because installing the
# package would also start its service.
find_or_unpack() {
  local package=$1 file=$2 found
  local cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/${file##*/}
  if found=$(PATH=$PATH:${file%/*} command -v "${file##*/}"); then
    dirname "$found"
    return
  fi
  mkdir -p "$cache"
  exec 9>"$cache/lock"
  flock 9
  if [[ ! -x $cache$file ]]; then
    say "downloading the Debian package $package"
    apt_get update
    (cd "$cache" && rm -f ./*.deb && apt-get download -qq "$package" >&2)
    dpkg-deb --fsys-tarfile "$cache"/*.deb | tar -x -C "$cache" ".$file"
    rm -f "$cache"/*.deb
  fi
  dirname "$cache$file"
}
