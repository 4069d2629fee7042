package recipe

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
)

var checksumForm = regexp.MustCompile(`^sha256:[0-9a-f]{64}$`)

// fetchScript downloads $url to $file with the guest agent. That of a template from before 0.7 rejects the flag.
const fetchScript = `fetch='/usr/local/bin/cloister-guest --fetch'
if $fetch 2>/dev/null; then $fetch "$url" "$file"; else curl -fsSL --retry 2 -o "$file" "$url"; fi`

// download adds the step for ADD of a URL. The sandbox fetches it, so the build's outbound rules apply.
func (d *reader) download(c *instructions.AddCommand, source value, line int) error {
	u, err := url.Parse(source.text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || strings.HasSuffix(u.Path, ".git") {
		return lineError(line, "ADD %s: only files can be added by HTTP and HTTPS; use RUN with curl or git instead", source.text)
	}
	octal, symbolic, modeErr := d.permissions(c.Chmod, line)
	dest, destErr := d.evaluate(c.DestPath, false, line)
	owner, ownerErr := d.evaluate(cmp.Or(c.Chown, "0"), false, line)
	checksum, sumErr := d.early(c.Checksum, line)
	if err := cmp.Or(modeErr, destErr, ownerErr, sumErr); err != nil {
		return err
	}
	script := []string{
		fmt.Sprintf(`url=%s dest=%s`, d.forShell(source, line), d.forShell(dest, line)),
		UseSystemPath + `set -e; file=$(mktemp)`, fetchScript,
	}
	if checksum != "" {
		if !checksumForm.MatchString(checksum) {
			return lineError(line, "--checksum=%s: expected sha256: and 64 hex digits", checksum)
		}
		script = append(script, `sum=$(sha256sum <"$file"); sum=sha256:${sum%% *}`,
			`[ "$sum" = `+checksum+` ] || { echo "the download has the checksum $sum" >&2; exit 1; }`)
	}
	if valueOr(c.Unpack, false) {
		if c.Chown+octal+symbolic != "" {
			return lineError(line, "ADD --unpack of a URL does not support --chown and --chmod; change the files with RUN")
		}
		script = append(script, `mkdir -p "$dest"; tar -xf "$file" -C "$dest"; rm "$file"`)
	} else {
		name := Quote(cmp.Or(strings.Trim(path.Base("/"+u.Path), "/"), "__unnamed__"))
		if source.deferred {
			name = `"$(basename "${url%%[?#]*}")"`
		}
		script = append(script,
			fmt.Sprintf(`if %t || [ -d "$dest" ]; then dest="$dest"/%s; fi`, isDir(dest.arg) || dest.needs == "" && isDir(dest.text), name),
			fmt.Sprintf(`owner=%s; chown "${owner:-0}" "$file"; chmod %s "$file"`, d.forShell(owner, line), Quote(cmp.Or(octal, symbolic, "600"))),
			`mkdir -p "$(dirname "$dest")"; mv "$file" "$dest"`)
	}
	d.step(line, Run, strings.Join(script, "\n"), "root")
	return nil
}
