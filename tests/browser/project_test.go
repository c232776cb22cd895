package browser

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
)

// A project is a directory of an ordinary user, who works on nodes and runs the page on a client.
type project struct {
	cluster
	browser context.Context
	address string
	before  string // a moment before the damage, while journal was open for writing
}

func testProject(t *testing.T, browser context.Context, c cluster, address string) {
	pr := project{cluster: c, browser: browser, address: address}
	pr.before = c.userShell(t, "c/mnt1/home", `mkdir -p p/{docs/old,conf,art}; cd p
		for f in docs/{plan,todo,old/plan-1} conf/plan.toml log; do echo "first $f" >$f; done
		exec 3>journal; echo begin >&3; sync journal; date +%s.%N; echo end >&3`)
	c.shell(t, "./dfs snapshot create nightly c/mnt1")
	c.userShell(t, "c/mnt2/home/p", `for f in docs/{old/plan-1,old,plan,todo} docs; do rm -d $f; echo $f >>log; done`)
	c.userShell(t, "c/mnt3/home/p", `mkdir conf/@snapshots/mine; echo second >conf/plan.toml`)
	t.Run("zone", pr.testZone)
	t.Run("moment", pr.testMoment)
	t.Run("log", pr.testLog)
	t.Run("plot", pr.testPlot)
	t.Run("search", pr.testSearch)
	t.Run("images", pr.testImages)
	t.Run("undo", pr.testUndo)
	t.Run("undo beside other work", pr.testUndoBesideWork)
	t.Run("undo a rollback", pr.testUndoRollback)
	t.Run("earlier deletions", pr.testEarlierDeletions)
	t.Run("renamed directory", pr.testRenamedDirectory)
	t.Run("partial", pr.testPartial)
	t.Run("locked file", pr.testLockedFile)
	t.Run("long command", pr.testLongCommand)
}

// open opens the project. rest continues its path in the address.
func (pr project) open(t *testing.T, rest string) tab {
	return openTab(t, pr.browser, pr.address+"#path=home/p"+rest)
}

func (pr project) run(t *testing.T, script string, args ...string) {
	t.Helper()
	pr.userShell(t, "c/mnt1/home/p", script, args...)
}

func (pr project) testZone(t *testing.T) {
	p := pr.open(t, "/conf/plan.toml&view=file")
	p.contains("#identity", zone)
	local := func(format string) string {
		return pr.shell(t, `LC_ALL=C TZ=$1 date -d "@$2" "+$3"`, zone, pr.before, format)
	}
	for _, format := range []string{"%F %T.%N", "%a %b %e %T.%N %Y", "%FT%T.%N%:z"} {
		p.jump(local(format))
		p.expectMoment(pr.before)
		p.contains("#moment", local("%F %T"))
		p.press("#now", "")
		p.expectMoment("")
	}
	p.jump(p.eval("%s[0]", texts(".versions time")))
	p.expectMoment(p.eval(`document.querySelector('.versions time').dataset.at`))
	p.expect(lines, "second")

	for text, want := range map[string]string{"2026-04-05 02:30": "02:30:00+09:30", "2025-10-05 02:30": "skipped"} {
		p.jump(text)
		p.await(`document.getElementById('time').validationMessage.includes(%q)`, want)
	}
	const change = `Date.parse('2026-04-04T16:30Z') / 1000` // the clocks go back from 03:00 to 02:00
	for call, want := range map[string]string{
		`[-3601, -1, 0, 3600].map(d => m.clock(at + d).slice(11))`:  "01:59:59,02:59:59 +10:30,02:00:00 +09:30,03:00:00",
		`m.ticks(at - 3 * m.hour, at + m.hour, 4).map(t => t.text)`: "2026-04-05,01:00,02:00,02:00,03:00",
	} {
		if got := p.eval(`import('./time.js').then((m, at = %s) => %s)`, change, call); got != want {
			t.Errorf("%s = %s, want %s", call, got, want)
		}
	}
}

func (pr project) testMoment(t *testing.T) {
	p := pr.open(t, "")
	for _, c := range []struct{ view, name, shows string }{
		{"", "journal", "begin"},
		{"changes", "conf/plan.toml", "first conf/plan.toml|second"},
		{"deleted", "docs/todo", "first docs/todo"},
		{"search&name=toml", "conf/plan.toml", "first conf/plan.toml"},
	} {
		p.eval(`location.hash = %q`, "path=home/p&at="+pr.before+"&view="+c.view)
		p.press(names, c.name)
		p.expect(lines, c.shows)
		p.contains("#period", " from ")
		p.expectMoment(pr.before)
	}
	p.screenshot("text")
}

func (pr project) testLog(t *testing.T) {
	p := pr.open(t, "&view=log")
	p.contains(".log summary", "Modified conf/plan.tomlnobody on node 3")
	p.expect(".log summary:has(.bad) :is(strong, .badge)", "Removed docs/", "5 removed")
	p.press(".log summary", "Removed docs/")
	p.expect(names, "docs", "docs/old", "docs/old/plan-1", "docs/plan", "docs/todo")
	p.screenshot("log")
	p.do(chromedp.EmulateViewport(390, 800))
	p.await(`[...document.querySelectorAll('html, .card')].every(e => e.scrollWidth <= e.clientWidth)`)
	p.screenshot("narrow")
	p.press(".log button.restore", "docs")
	p.contains("#restore-result", "This would bring back 5 paths")
	p.press("#restore-close", "")
	p.press(names, "docs/todo")
	p.expect(".diff td.removed:not(.line)", "first docs/todo")
	p.eval("history.back()")
	p.press(".log:has(.bad) a", "Before")
	p.press(names, "docs")
	p.expect(names, "old", "plan", "todo")

	// Only their processes tell these apart. Perl replaces files as a checkout does.
	pr.userShell(t, "c/mnt2/home", `mkdir -p q/{a,b,c}; cd q; touch {a,b,c}/{1,2}; rm -r a & rm -r b; wait
		perl -e 'for (<c/*>) { unlink; open F, ">$_"; print F "new"; close F }'`)
	p.eval(`location.hash = 'view=log&path=home/q'`)
	p.await(`String(%s.slice(0, 3).sort()) === 'Modified c/1, c/2,Removed a/,Removed b/'`, texts(".log strong"))
}

// A command is one row even if it has more events than the log reads at first.
func (pr project) testLongCommand(t *testing.T) {
	pr.run(t, `mkdir -p l/d; (cd l/d; mkfifo $(seq 1000)); rm -r l/d`)
	pr.open(t, "/l&view=log").expect(".log:has(.restore) :is(strong, .badge)", "Removed d/", "1,001 removed")
}

func (pr project) testPlot(t *testing.T) {
	p := pr.open(t, "/conf/plan.toml&view=file")
	p.expect("#marks button", "nightly", "mine")
	p.jump("mine")
	p.expect(lines, "first conf/plan.toml")
	p.press("#crumbs a:nth-child(3)", "p")
	p.expect("#marks button", "nightly")
	p.press("#marks button", "nightly")
	p.contains(names, "docs")
	p.expect("#marks [aria-current]", "nightly")
	for _, zoom := range []func(){
		func() { p.keys("+") },
		func() {
			p.eval(`document.getElementById('track').dispatchEvent(new WheelEvent('wheel',
				{deltaY: -400, clientX: document.querySelector('#marks [aria-current]').offsetLeft + 36}))`)
		},
	} {
		ticks := p.eval("%s", texts("#axis span"))
		zoom()
		p.await(`(ticks => ticks.length > 2 && String(ticks) !== %q)(%s)`, ticks, texts("#axis span"))
		p.expect("#marks [aria-current]", "nightly")
	}
	p.screenshot("zoom")
	p.press("#now", "")
	p.await(`document.getElementById('pan-right').disabled && !document.getElementById('pan-left').disabled`)
}

func (pr project) testSearch(t *testing.T) {
	p := pr.open(t, "")
	p.enter("search", "PLAN")
	p.expect("#found "+names, "conf/plan.toml")
	p.await(`String(%s.sort()) === 'docs/old/plan-1,docs/plan'`, texts("#found-deleted "+names))
	p.screenshot("search")
	p.jump(pr.before)
	p.expect("#found "+names, "conf/plan.toml", "docs/plan", "docs/old/plan-1")
	p.eval(`location.hash = 'view=search&name=key'`) // in a directory that is closed to the user
	p.contains("#found .notice", "leaves out 1 path")
	p.expect(names)
}

// hostile is SVG and HTML that tries to reach the server at TRAP.
const hostile = `<svg xmlns="http://www.w3.org/2000/svg" width="90" height="60" onload="fetch('TRAP/onload')">
	<script>fetch('TRAP/script')</script><image href="TRAP/image" width="9" height="9"/>
	<style>@import url(TRAP/style);</style><circle cx="45" cy="30" r="25" style="fill: teal"/></svg>`

func (pr project) testImages(t *testing.T) {
	trap := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("a preview has requested %s", r.URL)
	}))
	defer trap.Close()
	pr.run(t, `echo "$1" >art/logo.svg; echo "<html>$1" >art/page.png
		printf '\x89PNG\r\n\x1a\n\0%s' "$1" >art/broken`,
		strings.ReplaceAll(hostile, "TRAP", trap.URL))
	p := pr.open(t, "")
	p.contains(names, "art")
	photo, err := chromedp.Run(p.ctx, chromedp.CaptureScreenshot())
	must(t, err)
	must(t, os.WriteFile(filepath.Join(pr.dir, "c/mnt1/home/p/art/photo.txt"), photo, 0o644))
	p.press(names, "art")
	for _, c := range []struct{ name, where, shows string }{
		{"logo.svg", "figcaption", "90 × 60"}, {"page.png", "#view:not(:has(img)) " + lines, "<html>"},
		{"broken", "figure", "cannot show"}, {"photo.txt", "figcaption", "1200 × 680"},
	} {
		p.press(names, c.name)
		p.contains(c.where, c.shows)
		p.keys("u")
	}
	pr.run(t, `cp art/photo.txt art/logo.svg`)
	p.press(names, "logo.svg")
	p.press(".tabs a", "Changes")
	p.await(`String([...document.querySelectorAll('figure img')].map(e => e.naturalWidth)) === '90,1200'`)
	p.screenshot("images")
}

func (pr project) testUndo(t *testing.T) {
	p := pr.open(t, "&view=deleted")
	undelete := func() {
		p.press(`button[aria-label="Restore home/p/docs"]`, "")
		p.contains("#restore-result", "This would bring back 5 paths")
		p.press("#restore-confirm", "Restore")
		p.contains("#restored", "brought back 5 paths")
		pr.run(t, `diff -r docs "@t=$1/docs"`, pr.before)
	}
	undo := func() {
		p.press("#restore-confirm", "Undo")
		p.contains("#restored", "Undone")
		pr.run(t, `test ! -e docs`)
		p.press("#restore-close", "")
		p.expect("#last-restore:not([hidden])")
	}
	undelete()
	p.press("#restore-undo", "")
	p.contains("#restore-result", "This would remove 5 paths")
	p.expect("#restore-result .notice")
	undo()

	undelete()
	pr.run(t, `echo more >>docs/todo`)
	p.do(chromedp.Reload())
	p.press("#last-restore button", "Undo")
	p.contains("#restore-result .notice", "discards later work: 1 path")
	p.expect("#restore-result li:first-child", "removed home/p/docs/todo later work")
	p.screenshot("undo")
	pr.run(t, `echo new >docs/new`) // while the dialog is open
	p.press("#restore-confirm", "Undo and discard later work")
	p.contains("#restore-result .error", "nothing was undone")
	p.contains("#restore-result .notice", "discards later work: 2 paths")
	pr.run(t, `grep -q more docs/todo; test -e docs/new`)
	undo()
}

// confirm carries out the plan in the dialog, which must have exactly the given lines, and closes the dialog.
func (p tab) confirm(plan ...string) {
	p.t.Helper()
	p.expect("#restore-result li", plan...)
	p.press("#restore-confirm", "")
	p.contains("#restored", "This")
	p.expect("#restore-result li", plan...)
	p.press("#restore-close", "Close")
}

func (pr project) testUndoBesideWork(t *testing.T) {
	pr.run(t, `mkdir -p w/sub; touch w/{a,b,log,sub/c,sub/d}; rm w/{a,b,sub/*}`)
	p := pr.open(t, "/w&view=log")
	p.contains(".log strong", "Removed a, b, files in sub/")
	p.press(".tabs a", "Deleted")
	p.press("button.restore", "the last deletion")
	p.contains("#restore-result", "Deleted by nobody on node 1")
	p.confirm("added home/p/w/a", "added home/p/w/b", "added home/p/w/sub/c", "added home/p/w/sub/d")
	pr.shell(t, `cd c/mnt2/home/p/w; echo line >>log; echo work >new; mkdir -m 700 closed`)
	p.press("#last-restore button", "Undo")
	p.confirm("removed home/p/w/a", "removed home/p/w/b", "removed home/p/w/sub/c", "removed home/p/w/sub/d")
	pr.run(t, `cd w; [ "$(echo * sub/* $(cat log new))" = "closed log new sub sub/* line work" ]`)
}

func (pr project) testUndoRollback(t *testing.T) {
	at := pr.userShell(t, "c/mnt1/home/p", `mkdir -p r/lib/a; cd r; echo old >src; touch -d 2020-01-01 src
		date +%s.%N; echo new >src; mv lib/a lib/b; touch ../built`)
	p := pr.open(t, "/r&at="+at)
	p.press("button.restore", "this directory")
	p.eval(`document.getElementById('restore-touch').click()`)
	p.confirm("renamed home/p/r/lib/b → home/p/r/lib/a", "modified home/p/r/src")
	pr.run(t, `grep -q old r/src; test r/src -nt built; touch r/notes`)
	p.press("#last-restore button", "Undo")
	p.confirm("renamed home/p/r/lib/a → home/p/r/lib/b", "modified home/p/r/src")
	pr.run(t, `grep -q new r/src; test -e r/notes`)
}

func (pr project) testEarlierDeletions(t *testing.T) {
	at := pr.userShell(t, "c/mnt1/home/p", `mkdir e; cd e; touch a b c d f; rm a; date +%s.%N`)
	pr.userShell(t, "c/mnt2/home/p/e", `rm b c`)
	pr.userShell(t, "c/mnt3/home/p/e", `rm d f`)
	p := pr.open(t, "/e&view=deleted&at="+at)
	p.press("button.restore", "all deleted since")
	p.expect("#restore-result li", "added home/p/e/b", "added home/p/e/c", "added home/p/e/d", "added home/p/e/f")
	p.press("#restore-close", "")
	p.eval(`location.hash = 'view=log&path=home/p/e'`)
	p.await(`(e => (e?.click(), e))(document.querySelectorAll('.log .restore')[1])`)
	p.confirm("added home/p/e/b", "added home/p/e/c")
}

// The page shows the directory that a restore would take, even if another had its path.
func (pr project) testRenamedDirectory(t *testing.T) {
	pr.run(t, `mkdir draft final; echo mine >draft/f; echo other >final/g; mkdir draft/@snapshots/sent
		rm -r final; mv draft final; echo changed >final/f`)
	p := pr.open(t, "/final")
	p.press("#marks button", "sent")
	p.contains("button.restore", "this directory")
	p.expect(names, "f")
	p.press(names, "f")
	p.expect(lines, "mine")
	p.press("button.restore", "")
	p.confirm("modified home/p/final/f")
}

func (pr project) testPartial(t *testing.T) {
	pr.run(t, `mkdir team; touch team/mine`)
	pr.shell(t, `cd c/mnt1/home/p/team; umask 77; echo secret >theirs`)
	pr.run(t, `rm -f team/{theirs,mine}`)
	p := pr.open(t, "/team&view=deleted")
	p.press("button.restore", "the last deletion")
	p.contains("#restore-incomplete:not([hidden])", "Partial")
	p.eval(`document.getElementById('restore-partial').click()`)
	p.contains("#restore-result .notice", "leaves out 1 path that you may not read")
	p.confirm("added home/p/team/mine")
}

func (pr project) testLockedFile(t *testing.T) {
	f, err := os.Open(filepath.Join(pr.dir, "c/mnt2/home/p/conf/plan.toml"))
	must(t, err)
	defer f.Close()
	must(t, syscall.Flock(int(f.Fd()), syscall.LOCK_EX))
	p := pr.open(t, "/conf&at="+pr.before)
	p.press("button.restore", "plan.toml")
	p.contains("#restore-result .error", "node 2")
	p.contains("#restore-result .error", "with “Restore as”; “Force” goes ahead")
	p.screenshot("locked")
	p.eval(`document.getElementById('restore-force').focus()`)
	p.keys(" ")
	p.press("#restore-confirm", "")
	p.contains("#restored", "overwrote 1 path")
	pr.run(t, `grep -q first conf/plan.toml`)
}
