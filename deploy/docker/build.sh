#!/usr/bin/env bash
# Builds the image: both programs, this machine's CA certificates, and busybox for a shell, `df` and `kubectl cp`.
#
#   BIN=target/dist/files/bin  the folder of the programs. If they are not static, their libraries are added
#   BUSYBOX=                   a static busybox; default: this machine's, or Debian's for programs of another architecture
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
[ -s "$certificates" ] || fail "$certificates is missing: install ca-certificates"
for program in holdfast holdfastctl; do [ -x "$bin/$program" ] || fail "$bin/$program is missing: run make dist"; done

architecture() { # <program>
    if readelf --file-header "$1" | grep -q AArch64; then echo arm64; else echo amd64; fi
}

umask 022
context=$(mktemp -d) downloads=$(mktemp -d)
trap 'rm -rf "$context" "$downloads"' EXIT
arch=$(architecture "$bin/holdfast") busybox=${BUSYBOX:-} emulator=() strip=strip
if [ "$arch" != "$(architecture /bin/sh)" ]; then
    machine=$([ "$arch" = arm64 ] && echo aarch64 || echo x86_64)
    emulator=("qemu-$machine") strip=$machine-linux-gnu-strip
    if [ -z "$busybox" ]; then
        (cd "$downloads" && apt-get download -qq "busybox-static:$arch" && dpkg-deb -x ./*.deb .) ||
            fail "no busybox for $arch: run \`dpkg --add-architecture $arch && apt-get update\`, or set BUSYBOX"
        busybox=$(find "$downloads" -type f -path '*/bin/busybox')
    fi
fi
[ -n "$busybox" ] || busybox=$(command -v busybox) || fail "install busybox-static"
! readelf --dynamic "$busybox" | grep -q NEEDED || fail "$busybox is not static: install busybox-static"
[ "$(architecture "$busybox")" = "$arch" ] || fail "$busybox is not for $arch"
image=${IMAGE:-holdfast:$("${emulator[@]}" "$bin/holdfastctl" version | sed -n 's/^holdfastctl version: //p')}

root=$context/root
mkdir -p "$root"/{bin,usr/bin,etc} "$context/state/holdfast"
for program in holdfast holdfastctl; do
    "$strip" --strip-debug -o "$root/usr/bin/$program" "$bin/$program"
    for library in $(ldd "$bin/$program" 2>/dev/null | grep -o '/[^ ]*'); do install -D "$library" "$root$library"; done
    # Without the cache, the loader finds no library outside its default folders, such as that of a newer GCC.
    ! ldd "$bin/$program" >/dev/null 2>&1 || install -m 644 /etc/ld.so.cache "$root/etc"
done
install "$busybox" "$root/bin/busybox"
for applet in $("${emulator[@]}" "$busybox" --list | grep -vx busybox); do ln -s busybox "$root/bin/$applet"; done
install -D -m 644 "$certificates" "$root$certificates"
install -D -m 644 LICENSE "$root/usr/share/doc/holdfast/LICENSE"
# `make dist` writes it. Other programs are not for distribution.
[ ! -e "$bin/../THIRD-PARTY-NOTICES" ] || install -m 644 "$bin/../THIRD-PARTY-NOTICES" "$root/usr/share/doc/holdfast"
for license in /usr/share/doc/{busybox-static,ca-certificates}/copyright; do
    [ ! -e "$license" ] || install -D -m 644 "$license" "$root$license"
done
echo 'holdfast:x:2379:2379::/var/lib/holdfast:/bin/sh' >"$root/etc/passwd"
echo 'holdfast:x:2379:' >"$root/etc/group"

"$engine" build --platform "linux/$arch" --file deploy/docker/Dockerfile --tag "$image" "$context"
if [ -n "${ARCHIVE:-}" ]; then
    rm -f "$ARCHIVE"
    case $engine in
    *buildah) "$engine" push --quiet "$image" "docker-archive:$ARCHIVE:$image" ;;
    *) "$engine" save --output "$ARCHIVE" "$image" ;;
    esac
fi
echo "Built $image"
