#!/bin/sh
# The image's entry point. It selects the program, applies the variables in docs/guide/install.md and drops root.
set -euf

# Prints a secret file. Root reads it, because a mounted file is often unreadable for the server's user.
read_secret() {
    secret=$(tr -d '\r' <"$1")
    [ -n "$secret" ] || { echo "$1 is empty, but it must contain a secret." >&2; exit 1; }
    printf %s "$secret"
}

load_secrets() {
    file=${HOLDFAST_PASSWORD_FILE:-${REDIS_PASSWORD_FILE:-${VALKEY_PASSWORD_FILE:-}}}
    if [ -n "$file" ]; then HOLDFAST_PASSWORD=$(read_secret "$file"); fi
    if [ -n "${HOLDFAST_BUS_SECRET_FILE:-}" ]; then HOLDFAST_BUS_SECRET=$(read_secret "$HOLDFAST_BUS_SECRET_FILE"); fi
    export HOLDFAST_PASSWORD HOLDFAST_BUS_SECRET
    # The server refuses an empty HOLDFAST_PASSWORD_FILE, so it must see that one.
    [ -z "$file" ] || unset HOLDFAST_PASSWORD_FILE
    unset HOLDFAST_BUS_SECRET_FILE
}

# Succeeds if the argument is meant for the server: an option, a configuration file or nothing.
is_server_argument() {
    case $1 in
        '' | -* | *.conf) return 0 ;;
        */*) [ ! -x "$1" ] ;;
        *) return 1 ;;
    esac
}

# Takes a directive's name and Sentinel's command line. Prints the directive's last value from the options or the file.
sentinel_setting() {
    value=$(sed -n "s/^$1  *//p" "${3:-/dev/null}" | tail -n 1)
    previous=
    for argument in "$@"; do
        if [ "$previous" = "--$1" ]; then value=$argument; fi
        previous=$argument
    done
    echo "$value"
}

# Takes Sentinel's command line. Fails if a variable asks for a password, but Sentinel would start without one.
# The password is not passed on, because it may be meant for the servers, and many clients send none to Sentinel.
check_sentinel_password() {
    variable=$(env | grep -E -e '^(HOLDFAST_PASSWORD|(HOLDFAST|REDIS|VALKEY)_PASSWORD_FILE)=.' \
        -e '^(REDIS_ARGS|(HOLDFAST|REDIS|VALKEY)_EXTRA_FLAGS)=.*--requirepass' | sed -n '1s/=.*//p')
    [ -n "$variable" ] || return 0
    login=$(sentinel_setting requirepass "$@"; sentinel_setting aclfile "$@"; sentinel_setting 'user default' "$@" | sed /nopass/d)
    [ -z "$login" ] || return 0
    echo "Sentinel does not read $variable, and would start without a password." \
        "Put requirepass into its configuration file, or remove the variable from this container." >&2
    exit 1
}

if [ "${1:-}" = valkey-sentinel ]; then
    shift
    set -- redis-sentinel "$@"
elif [ "${1:-}" = --version ] || [ "${1:-}" = -v ]; then
    set -- holdfast "$@"
elif is_server_argument "${1:-}"; then
    # Scripts look for this name in /proc/1/cmdline.
    set -- redis-server "$@"
elif ! command -v "$1" >/dev/null; then
    set -- holdfast "$@"
fi

case ${1##*/} in
    holdfast | redis-server | valkey-server)
        case " $* " in *" --sentinel "*) shift; set -- redis-sentinel "$@" ;; esac ;;
esac

case ${1##*/} in
    holdfast | redis-server | valkey-server)
        load_secrets
        # Tools keep the caller's user, so that they can read any mounted file.
        is_server_argument "${2:-}" || [ -f "$2" ] || exec "$@"
        set -- "$@" ${REDIS_ARGS:-} ${REDIS_EXTRA_FLAGS:-} ${VALKEY_EXTRA_FLAGS:-} ${HOLDFAST_EXTRA_FLAGS:-}
        ;;
    redis-sentinel)
        check_sentinel_password "$@"
        # Sentinel does not write the file for the health check.
        port=$(sentinel_setting port "$@")
        if [ "$port" = 0 ]; then
            printf -- '--tls\n--port=%s\n' "$(sentinel_setting tls-port "$@")"
        else
            echo "--port=${port:-26379}"
        fi >"$HOLDFAST_HEALTH_FILE" || true
        ;;
    *) exec "$@" ;;
esac

if [ "$(umask)" = 0022 ]; then umask 0077; fi
if [ "$(id -u)" = 0 ] && [ -z "${SKIP_DROP_PRIVS:-}" ]; then
    as_redis="setpriv --reuid redis --regid redis --clear-groups --no-new-privs"
    if $as_redis true 2>/dev/null; then
        if [ -z "${SKIP_FIX_PERMS:-}" ]; then
            find /data -xdev ! -user redis -exec chown -h redis:redis {} + ||
                echo "Some files in /data keep their owner. The server runs as user 999." >&2
        fi
        exec $as_redis "$@"
    fi
    echo "The server runs as root, because this container may not change users. Start it with --user 999:999." >&2
fi
exec "$@"
