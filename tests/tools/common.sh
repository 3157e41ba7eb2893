# shellcheck shell=bash
# The helpers that all scripts share. Progress goes to stderr, because callers read a path from
# stdout.

say() { echo "${SAY_AS:-${0##*/}}: $*" >&2; }
die() { say "$*" && exit 1; }

# Prints the last release, or before the first tag, the oldest commit that can be upgraded.
previous_release() {
  git describe --tags --match 'v*' --abbrev=0 HEAD~ 2>/dev/null || echo 08b0801f
}

# eventually WHAT COMMAND…: repeats COMMAND, in this shell, until it succeeds. Otherwise, prints its
# last output and the condition WHAT, and fails. A caller may set these variables:
#
#   timeout_seconds   default: 300 times TIMEOUT_FACTOR
#   poll_seconds      the pause between attempts (default: 0.5)
#   keep_waiting      a command that fails if waiting has become pointless
eventually() {
  local wait_start=$SECONDS wait_output
  wait_output=$(mktemp)

  until "${@:2}" >"$wait_output" 2>&1; do
    if ((SECONDS - wait_start >= ${timeout_seconds:-300 * ${TIMEOUT_FACTOR:-1}})) ||
      ! ${keep_waiting:-true}; then
      cat "$wait_output" >&2
      rm -f "$wait_output"
      say "gave up after $((SECONDS - wait_start)) s of waiting until $1"
      return 1
    fi
    sleep "${poll_seconds:-0.5}"
  done
  rm -f "$wait_output"
}

# output_is VALUE COMMAND…: whether COMMAND succeeds and prints VALUE.
output_is() {
  local actual
  actual=$("${@:2}") || { say "${*:2} failed" && return 1; }
  [ "$actual" = "$1" ] || { say "${*:2} printed '$actual' instead of '$1'" && return 1; }
}

# output_is_not VALUE COMMAND…: whether COMMAND succeeds and prints something else.
output_is_not() {
  local actual
  actual=$("${@:2}") || { say "${*:2} failed" && return 1; }
  [ "$actual" != "$1" ] || { say "${*:2} printed '$1'" && return 1; }
}

# as_root COMMAND…: sudo can prompt for a password only on a terminal.
as_root() {
  if [[ $(id -u) == 0 ]]; then
    "$@"
  elif ! command -v sudo >/dev/null; then
    say "this needs root, and sudo is not installed"
    return 1
  elif [[ -t 2 ]]; then
    sudo "$@"
  else
    sudo -n "$@"
  fi
}

# apt-get may not remove a package: to install rustup, for example, it would remove the user's cargo
# without asking. Scripts that run side by side take turns.
apt_get() {
  as_root env DEBIAN_FRONTEND=noninteractive LC_ALL=C flock --close /etc/apt \
    bash -c "$(declare -f retry_while_apt_is_locked); retry_while_apt_is_locked \"\$@\"" bash \
    apt-get -qq --option APT::Get::Remove=false "$@"
}

# retry_while_apt_is_locked COMMAND…: waits up to 30 minutes for somebody else's apt, such as
# unattended-upgrades. apt's own DPkg::Lock::Timeout does not cover the lock of `apt-get update`.
retry_while_apt_is_locked() {
  local errors attempt
  for ((attempt = 0; attempt < 900; attempt++)); do
    errors=$("$@" 2>&1 >/dev/null) && return
    [[ $errors == *"Could not get lock"* ]] || break
    ((attempt > 0)) || echo "waiting for another apt process: ${errors%%$'\n'*}" >&2
    sleep 2
  done
  echo "$errors" >&2
  return 1
}

# apt_install PACKAGE…: installs the packages, or else prints the command that would, and fails.
apt_install() {
  if ! command -v apt-get >/dev/null; then
    say "install your distribution's equivalent of these Debian packages, and try again: $*"
    return 1
  fi

  say "installing Debian packages: $*"
  apt_get update && apt_get install -y --no-install-recommends "$@" && return

  say "could not install them. Run this as root, and try again:"
  echo "  apt-get update && apt-get install --no-install-recommends $*" >&2
  return 1
}

# apt_download PACKAGE…: downloads the packages into the current directory. That needs root only if
# apt's lists are missing or out of date.
apt_download() {
  if ! command -v apt-get >/dev/null; then
    say "this needs Debian or Ubuntu, to download these packages: $*"
    return 1
  fi

  apt-get download -qq "$@" &>/dev/null && return

  if ! apt_get update; then
    say "could not download $*. Run this as root, and try again:"
    echo "  apt-get update" >&2
    return 1
  fi
  apt-get download -qq "$@" >&2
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
    (cd "$cache" && rm -f ./*.deb && apt_download "$package")
    dpkg-deb --fsys-tarfile "$cache"/*.deb | tar -x -C "$cache" ".$file"
    rm -f "$cache"/*.deb
  fi
  dirname "$cache$file"
}

# copy_library ROOT FILE: copies a shared library into the root file system of a container image.
#
# An image has no ld.so.cache, so its loader searches only the default directories. A library from
# elsewhere, such as the libstdc++ of a GCC in /usr/local, therefore goes into one of those.
copy_library() {
  local target=$2
  [[ $2 =~ ^(/usr)?/lib(64)?/ ]] || target=/lib/$(uname -m)-linux-gnu/${2##*/}
  [[ -e $1$target ]] || install -D --mode=755 "$2" "$1$target"
}

# pip_install DIRECTORY ARGUMENT…: creates a virtual environment, and runs `pip install` in it.
pip_install() {
  # Debian's python3 lacks the module that puts pip into a new environment.
  python3 -c 'import ensurepip' 2>/dev/null || apt_install python3 python3-venv
  python3 -m venv --clear "$1" >&2
  "$1/bin/pip" install --quiet --disable-pip-version-check "${@:2}" >&2
}
