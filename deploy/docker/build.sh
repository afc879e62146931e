#!/usr/bin/env bash
# Builds the image: both programs, this machine's CA certificates, and busybox for a shell, `df` and `kubectl cp`.
#
#   BIN=target/dist/files/bin  the folder of the programs. If they are not static, their libraries are added
#   IMAGE=holdfast:<version>   the name of the image
#   ENGINE=                    docker, podman or buildah; default: the first that works
#   ARCHIVE=                   also save the image into this file
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() { echo "image not built: $*" >&2; exit 1; }

bin=${BIN:-target/dist/files/bin}
certificates=/etc/ssl/certs/ca-certificates.crt
engine=${ENGINE:-}
for other in docker podman buildah; do [ -n "$engine" ] || ! "$other" info >/dev/null 2>&1 || engine=$other; done
[ -n "$engine" ] || fail "start docker, or install podman or buildah"
busybox=$(command -v busybox) || fail "install busybox-static"
! ldd "$busybox" >/dev/null 2>&1 || fail "$busybox is not static: install busybox-static"
[ -s "$certificates" ] || fail "$certificates is missing: install ca-certificates"
for program in holdfast holdfastctl; do [ -x "$bin/$program" ] || fail "$bin/$program is missing: run make dist"; done
image=${IMAGE:-holdfast:$("$bin/holdfastctl" version | sed -n 's/^holdfastctl version: //p')}

umask 022
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
root=$context/root
mkdir -p "$root"/{bin,usr/bin,etc} "$context/state/holdfast"
for program in holdfast holdfastctl; do
    strip --strip-debug -o "$root/usr/bin/$program" "$bin/$program"
    for library in $(ldd "$bin/$program" 2>/dev/null | grep -o '/[^ ]*'); do install -D "$library" "$root$library"; done
    # Without the cache, the loader finds no library outside its default folders, such as that of a newer GCC.
    ! ldd "$bin/$program" >/dev/null 2>&1 || install -m 644 /etc/ld.so.cache "$root/etc"
done
install "$busybox" "$root/bin/busybox"
for applet in $("$busybox" --list | grep -vx busybox); do ln -s busybox "$root/bin/$applet"; done
install -D -m 644 "$certificates" "$root$certificates"
install -D -m 644 LICENSE "$root/usr/share/doc/holdfast/LICENSE"
# `make dist` writes it. Other programs are not for distribution.
[ ! -e "$bin/../THIRD-PARTY-NOTICES" ] || install -m 644 "$bin/../THIRD-PARTY-NOTICES" "$root/usr/share/doc/holdfast"
for license in /usr/share/doc/{busybox-static,ca-certificates}/copyright; do
    [ ! -e "$license" ] || install -D -m 644 "$license" "$root$license"
done
echo 'holdfast:x:2379:2379::/var/lib/holdfast:/bin/sh' >"$root/etc/passwd"
echo 'holdfast:x:2379:' >"$root/etc/group"

"$engine" build --file deploy/docker/Dockerfile --tag "$image" "$context"
if [ -n "${ARCHIVE:-}" ]; then
    rm -f "$ARCHIVE"
    case $engine in
    *buildah) "$engine" push --quiet "$image" "docker-archive:$ARCHIVE:$image" ;;
    *) "$engine" save --output "$ARCHIVE" "$image" ;;
    esac
fi
echo "Built $image"
