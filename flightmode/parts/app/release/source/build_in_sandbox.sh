## Unpacks and builds a release in its directory, as the application's user.
set -e
tar -xzf @at.archives_dir@/@release@
python=$(cat @at.last_python_file@)
@install_packages:raw@
earlier=@at.current_link@
if grep -qsxF "$(basename "$(readlink $earlier)")" @at.distrusted_releases_file@; then earlier=/nonexistent; fi
@compile_packages:raw@
(cd -P @project@ && @build_command@)
# `app.build` may have written or moved modules.
@compile_project:raw@
