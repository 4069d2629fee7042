package linux_test

import (
	"os"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// prompt matches the shell's prompt after a command that has succeeded.
const prompt = `\[0\]> `

// TestTerminalPrograms types into everyday programs. No expected text is part of the keys, so that an echo cannot satisfy it.
func TestTerminalPrograms(t *testing.T) {
	s := newSandbox(t, programTree(t), "gvisor")
	for name, use := range map[string]func(*screen){
		"bash": useBash, "vim": useVim, "less": useLess, "tmux": useTmux, "top": useTop, "python": usePython, "node": useNode,
	} {
		t.Run(name, func(t *testing.T) {
			c := &screen{sandbox: sandbox{t, s.daemon, s.id}}
			c.attach(0)
			c.press(`PS1='[$?]> '; export TERM=xterm`+"\r", prompt)
			use(c)
		})
	}
}

func useBash(c *screen) {
	c.press("echo $((6*7))s >log; tail -f log\r", "42s")
	c.press("\rexit #", "exit #")
	c.press("\x03", `\[130\]> `)
	c.press("cat & wait $!; jobs -l\r", `tty input.*`+prompt)
	c.press("ps -o tty=,comm= --sort=comm\r", `pts/\d+ +bash\s+pts/\d+ +cat\s+pts/\d+ +ps\s.*`+prompt)
	c.press("fg\r", `cat\r\n`)
	c.press("wrong\x15rig\x7f\x7fed\r", `red\r\n`)
	c.press("\x04", prompt)
	c.press("vmstat\r", `swpd.*`+prompt)
}

func useVim(c *screen) {
	c.press("vim -u NONE -N -n note\r", `New`)
	c.press("ione two", "INSERT")
	c.press("\x1b0dw:w\r", "written")
	c.press("\x1a", `Stopped.*\]> `)
	c.press("fg\r", "two")
	c.press(":q\r", prompt)
	c.press("cat note\r", `\stwo\r\n`)
}

func useLess(c *screen) {
	c.press("printf 'row%d.\\n' {1..500} | less\r", `row23\..*:`)
	c.press(" ", `row46\.`)
	c.press("/w300\r", `row310\.`)
	c.press("G", `END`)
	c.press("q", prompt)
}

func useTmux(c *screen) {
	c.press(`tmux set -g assume-paste-time 0 \; new "PS1='pane\$?' bash --norc"`+"\r", "pane0")
	c.press("echo $((6*7))s >log; tail -f log\r", "42s")
	c.press("\x02d", `detached.*`+prompt)
	c.pauseAndResume()
	c.attach(c.terminal.Process)
	c.press("until [ $(tmux display -p '#{pane_current_command}') = tail ]; do sleep 0.1; done; echo $((6*8))s; tmux attach\r", "48s.*42s")
	c.press("\r\x03", "pane130")
	c.press("exit\r", `exited.*`+prompt)
}

func useTop(c *screen) {
	c.press("top -d 0.5\r", `Tasks:.*Mem.*COMMAND.* top `)
	if err := c.terminal.Resize(client.TerminalSize{Columns: 200, Rows: 40}); err != nil {
		c.t.Fatal(err)
	}
	c.press("", `COMMAND {100}`)
	c.press("\x03", `\]> `) // top discards the keys that arrive while it draws
}

func usePython(c *screen) {
	c.press("PYTHON_BASIC_REPL=1 python3\r", ">>> ")
	c.press("111*8\x7f7\r", `777\r\n.*>>> `)
	c.press("\x1b[A0\r", `7770\r\n.*>>> `)
	c.press("import getpass, time; getpass.getpass().upper()\r", "Password: ")
	c.press("secret\r", `^\s*'SECRET'.*>>> `)
	c.press("print(111*6); [time.sleep(0.1) for _ in range(9000)]\r", "666")
	c.press("\r\x03", `KeyboardInterrupt.*>>> `)
	c.press("\x04", `\]> `)
}

func useNode(c *screen) {
	c.press("NODE_REPL_HISTORY= node\r", `Welcome.*> `)
	c.press("console.log(111*8\x7f7)\r", `777.*undefined.*> `)
	c.press("require('fs').writeSync(1, 111*6+'\\n'); for (;;);\r", "666")
	c.press("\r\x03", `interrupted.*> `)
	c.press(".exit\r", prompt)
}

// programTree returns a root file system with the host's programs and their data.
func programTree(t *testing.T) string {
	t.Helper()
	t.Setenv("PATH", "/usr/bin:"+os.Getenv("PATH")) //nolint:forbidigo // a version manager's python3 is a script
	tree := harness.TinyTree(t, "vim", "less", "tmux", "top", "ps", "vmstat", "python3", "node")
	const script = `for f in /lib/terminfo /usr/share/terminfo/[stx] /usr/lib/locale/C.utf8 /usr/lib/*/libreadline.so.* /usr/share/nodejs/{acorn*,cjs*,minimatch,undici} \
		"$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"/{*.py,collections,encodings,importlib,lib-dynload,re,_pyrepl}; do
		[ ! -e "$f" ] || cp -rL --parents "$f" "$0"; done`
	if out, err := exec.CommandContext(t.Context(), "bash", "-ec", script, tree).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return tree
}

// screen is a terminal of a sandbox.
type screen struct {
	sandbox
	terminal *client.Terminal
	unread   []byte
}

// attach connects to the terminal of a process, or to a new one for 0.
func (c *screen) attach(process uint32) {
	c.t.Helper()
	terminal, err := c.daemon.Client().OpenTerminal(c.t.Context(), c.id, process, client.TerminalSize{Columns: 120, Rows: 24})
	if err != nil {
		c.t.Fatal(err)
	}
	c.terminal = terminal
	c.t.Cleanup(func() { _ = terminal.Detach() })
}

// press types keys, and reads until the output matches a regular expression.
func (c *screen) press(keys, want string) {
	c.t.Helper()
	defer time.AfterFunc(time.Minute, func() { _ = c.terminal.Detach() }).Stop()
	var err error
	if keys != "" {
		_, err = c.terminal.Write([]byte(keys))
	}
	for pattern, p := regexp.MustCompile("(?s)"+want), make([]byte, 32<<10); err == nil; {
		if at := pattern.FindIndex(c.unread); at != nil {
			c.unread = c.unread[at[1]:]
			return
		}
		var n int
		n, err = c.terminal.Read(p)
		c.unread = append(c.unread, p[:n]...)
	}
	c.t.Fatalf("after %q, the output does not match %q: %v\n%q", keys, want, err, c.unread)
}
