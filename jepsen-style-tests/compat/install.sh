#!/usr/bin/env bash
# Follows docs/start/install.md on three containers with a minimal Debian and its systemd, then docs/operate/upgrades.md with the same
# package. Runs the code blocks that those pages mark. Needs root, mmdebstrap, systemd-nspawn and `make dist`.
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly root=${COMPAT_DIR:-target/compat}/debian zones=(a b c)
# The containers share the network of this machine.
readonly subnet=127.$((RANDOM % 200 + 20)).$((RANDOM % 250))
shared=$(mktemp -d)
inits=()
trap 'kill -9 "${inits[@]}" 2>/dev/null; wait; rm -rf "$shared"' EXIT

mkdir -p "$(dirname "$root")"
[ -d "$root" ] || mmdebstrap --variant=apt --include=systemd,dbus,openssl,passwd,libnss-myhostname,sysstat stable "$root"
cp target/dist/*.deb "$shared"

on() { # <number>; the commands are the standard input
    local i=$1
    {
        echo "cd /mnt; n1=$subnet.1 n2=$subnet.2 n3=$subnet.3 name=n$i zone=${zones[i - 1]} address=$subnet.$i"
        cat
    } >"$shared/commands"
    nsenter --target "${inits[i - 1]}" --all env -i PATH=/usr/sbin:/usr/bin bash -euxo pipefail /mnt/commands </dev/null
}

# The code blocks after the comment `<!-- run: label -->`.
blocks() { # <page> <label>
    sed -n "/^<!-- run: $2 -->$/,/^\`\`\`$/p" "$1" | grep -v '^\(<!--\|```\)'
}

boot() { # <name>
    local tree
    # Each systemd needs its own control group, also if this machine has no systemd to create one.
    for tree in /sys/fs/cgroup{,/unified,/systemd}; do
        [ ! -e "$tree/cgroup.procs" ] || { mkdir -p "$tree/$1" && echo "$BASHPID" >"$tree/$1/cgroup.procs"; }
    done
    exec systemd-nspawn --boot --volatile=overlay --directory "$root" --machine "$1" --register=no --keep-unit \
        --bind "$shared:/mnt" >"$shared/$1.log" 2>&1 </dev/null
}

for i in 1 2 3; do
    boot "holdfast-n$i" &
    until init=$(pgrep --parent $! --exact systemd); do
        kill -0 $! || { cat "$shared/holdfast-n$i.log"; exit 1; }
        sleep 0.2
    done
    inits+=("$init")
    on "$i" <<<'for _ in {1..100}; do systemctl is-active --quiet multi-user.target && exit; sleep 0.2; done; false' 2>/dev/null
done

SECONDS=0
for i in 1 2 3; do blocks docs/start/install.md package | on "$i"; done
blocks docs/start/install.md certificates | on 1
for i in 1 2 3; do blocks docs/start/install.md member | on "$i"; done
blocks docs/start/install.md client | on 1
for i in 1 2 3; do on "$i" <<<'timeout 60 systemctl start holdfast'; done
echo "From the package to a cluster with TLS: $SECONDS s"

for i in 1 2 3; do blocks docs/operate/upgrades.md package | on "$i"; done
blocks docs/start/install.md client | on 1
# Code 1 is a grep without a match, or a container's dmesg. 124 is a command that runs until it is stopped.
grep -hE '^(journalctl|systemctl status|dmesg|iostat|ln -s) ' docs/*/*.md | sed 's/  *#.*//' | sort -u | while read -r command; do
    if [[ $command == *grep* || $command == dmesg* ]]; then codes='1|124'; else codes=124; fi
    on 1 <<<"timeout 2 sh -c ${command@Q} >/dev/null || [[ \$? =~ ^($codes)$ ]]"
done
# A static binary must not load libnss-myhostname.
on 1 <<<'holdfastctl --endpoints unknown.invalid:2379 --command-timeout 1s get key || [ $? = 2 ]'
on 3 <<<'apt-get purge -y holdfast; if systemctl is-active holdfast; then false; fi; test -d /var/lib/holdfast/data'
echo PASSED
