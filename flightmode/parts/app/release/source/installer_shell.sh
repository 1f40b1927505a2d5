## Runs the steps of an installation in a subshell with uv's settings.  It needs $python.
(
cache=@root@/cache
case $python in @root@/pythons/*) cache=$cache/$(basename "${python%/bin/*}") ;; esac
export UV_CACHE_DIR="$cache" UV_LINK_MODE=copy UV_COMPILE_BYTECODE=0 UV_NO_PROGRESS=1
export UV_PYTHON_DOWNLOADS=never XDG_CONFIG_HOME=/nonexistent GIT_CONFIG_GLOBAL=/dev/null
export VIRTUAL_ENV="$PWD/.venv" UV_PROJECT_ENVIRONMENT="$PWD/.venv" GIT_TERMINAL_PROMPT=0
unset PYTHONPATH
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
@steps:raw@
)
