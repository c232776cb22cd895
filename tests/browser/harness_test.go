package browser

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"dfs/tests/program"
	"dfs/tests/testenv"
)

var screenshots = flag.String("screenshots", "", "save screenshots in this directory")

// pageTimeout bounds each wait for the page.
const pageTimeout = time.Minute

// zone is that of the browser. It has daylight saving time, and an offset that is not whole hours.
const zone = "Australia/Adelaide"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A cluster is a development cluster in dir/c, with a copy of dfs in dir that any user can run.
type cluster struct{ dir string }

func startCluster(t *testing.T) cluster {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "the test acts as two users, which needs root")
	}
	c := cluster{t.TempDir()}
	binary, err := program.Path(t.TempDir())
	must(t, err)
	t.Cleanup(func() { c.shell(t, "./dfs dev stop c") })
	c.shell(t, `chmod 755 . ..; install "$1" dfs; TZ=UTC ./dfs dev start c --nodes 4 --clients 1; chmod a+rx c`, binary)
	return c
}

// shell runs a script in c.dir, and returns its output without the last newline.
func (c cluster) shell(t *testing.T, script string, args ...string) string {
	t.Helper()
	cmd := exec.Command("bash", append([]string{"-euc", script, "bash"}, args...)...)
	cmd.Dir = c.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSuffix(string(out), "\n")
}

// userShell is shell for an ordinary user, in a directory below c.dir.
func (c cluster) userShell(t *testing.T, dir, script string, args ...string) string {
	t.Helper()
	const wrapper = `cd "$1"; setpriv --reuid 65534 --regid 65534 --clear-groups bash -euc "$2" bash "${@:3}"`
	return c.shell(t, wrapper, append([]string{dir, script}, args...)...)
}

// serve starts dfs ui as a user, and returns the address that it prints.
func (c cluster) serve(t *testing.T, mount string, uid uint32) string {
	cmd := exec.Command("./dfs", "ui", mount)
	cmd.Dir, cmd.Stderr = c.dir, t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() {
		must(t, cmd.Process.Signal(os.Interrupt))
		must(t, cmd.Wait())
	})
	address, err := bufio.NewReader(out).ReadString('\n')
	must(t, err)
	return strings.TrimSpace(address)
}

func startBrowser(t *testing.T) context.Context {
	testenv.NeedPrograms(t, "chromium")
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath("chromium"), chromedp.DisableGPU,
		chromedp.Flag("disable-component-update", true), chromedp.Flag("disable-quic", true),
		chromedp.Flag("no-sandbox", os.Geteuid() == 0), chromedp.StartTimeout(pageTimeout), chromedp.Env("TZ="+zone))
	ctx, stop := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(stop)
	ctx, cancel := chromedp.NewContext(ctx)
	t.Cleanup(cancel)
	must(t, chromedp.Do(ctx))
	return ctx
}

// A tab shows the page. An exception or a violation of the content security policy fails the test.
type tab struct {
	t   *testing.T
	ctx context.Context
}

func openTab(t *testing.T, browser context.Context, address string) tab {
	ctx, cancel := chromedp.NewContext(browser)
	messages := chromedp.Console(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for m, err := range messages {
			if err != nil {
				return
			}
			if m.Type == chromedp.ConsoleException || strings.Contains(m.Text, "Content Security Policy") {
				t.Errorf("the browser reports: %v", m)
			}
		}
	})
	t.Cleanup(func() { cancel(); watching.Wait() })
	p := tab{t, ctx}
	p.do(chromedp.EmulateViewport(1200, 680), chromedp.Navigate(address))
	return p
}

func (p tab) do(steps ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, pageTimeout)
	defer cancel()
	must(p.t, chromedp.Do(ctx, steps...))
}

// eval returns the value of a JavaScript expression, or of its promise, as a string.
func (p tab) eval(format string, args ...any) string {
	p.t.Helper()
	expression := "(async () => String(await (" + fmt.Sprintf(format, args...) + ")))()"
	value, err := chromedp.Run(p.ctx, chromedp.Evaluate[string](expression, chromedp.EvalAwaitPromise))
	must(p.t, err)
	return value
}

// await waits until the view is complete and an expression is true.
func (p tab) await(format string, args ...any) {
	p.t.Helper()
	condition := fmt.Sprintf(format, args...)
	for deadline := time.Now().Add(pageTimeout); ; time.Sleep(20 * time.Millisecond) {
		if p.eval(`document.querySelector('#view[aria-busy=false]') && !!(%s)`, condition) == "true" {
			return
		}
		if time.Now().After(deadline) {
			p.t.Fatalf("timed out waiting for %s; the page shows:\n%s", condition, p.eval("document.body.innerText"))
		}
	}
}

func texts(selector string) string {
	return fmt.Sprintf(`[...document.querySelectorAll(%q)].map(e => e.textContent)`, selector)
}

// expect waits until the elements that a selector matches have exactly the given texts.
func (p tab) expect(selector string, want ...string) {
	p.t.Helper()
	p.await(`%s.join('|') === %q`, texts(selector), strings.Join(want, "|"))
}

// contains waits until an element that a selector matches contains a text.
func (p tab) contains(selector, text string) {
	p.t.Helper()
	p.await(`%s.some(t => t.includes(%q))`, texts(selector), text)
}

// press focuses the first enabled element that matches a selector and a text, and presses Enter.
func (p tab) press(selector, text string) {
	p.t.Helper()
	p.await(`(e => (e?.focus(), e))([...document.querySelectorAll(%q)].find(
		e => !e.disabled && (e.ariaLabel ?? e.textContent).includes(%q)))`, selector, text)
	p.keys("\r")
}

func (p tab) keys(keys string) {
	p.t.Helper()
	p.do(chromedp.KeyEvent(keys))
}

// jump types a time into the timeline.
func (p tab) jump(at string) {
	p.t.Helper()
	p.enter("time", at)
}

// enter replaces the text of the field with an id, and presses Enter.
func (p tab) enter(id, text string) {
	p.t.Helper()
	p.await(`(e => (e.select(), e.focus(), e))(document.getElementById(%q))`, id)
	p.keys(text + "\r")
}

// expectMoment waits until the address has the given moment.
func (p tab) expectMoment(at string) {
	p.t.Helper()
	p.await(`(new URLSearchParams(location.hash.slice(1)).get('at') ?? '') === %q`, at)
}

func (p tab) screenshot(name string) {
	p.t.Helper()
	if *screenshots != "" {
		image, err := chromedp.Run(p.ctx, chromedp.CaptureScreenshot())
		must(p.t, err)
		must(p.t, os.WriteFile(filepath.Join(*screenshots, name+".png"), image, 0o644))
	}
}
