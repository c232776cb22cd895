package browser

import (
	"testing"

	"github.com/chromedp/chromedp/kb"
)

// Selectors of the names in a list, and of the lines of a text.
const names, lines = "td.name a", ".text td:not(.line)"

// markup runs if it is ever parsed as HTML.
const markup = `<img src=x onerror="document.title='owned'">`

// history writes the files of the test through three nodes. It prints a moment before the damage.
const history = `
	mkdir -p c/mnt1/site/assets c/mnt1/odd c/mnt1/many c/mnt1/home
	printf 'port = 80\nworkers = 4\nlog = "info"\n' >c/mnt1/site/app.toml
	echo 'do not lose this' >c/mnt1/site/notes.txt
	echo "$1" >"c/mnt1/odd/$1.html"
	echo latin >c/mnt1/odd/$'caf\xe9'
	mkfifo c/mnt1/odd/fifo
	ln -s /etc c/mnt1/odd/link
	truncate -s 1T c/mnt1/odd/huge
	(cd c/mnt1/many && touch $(seq -w 230))
	mkdir -m 700 c/mnt1/private
	echo secret >c/mnt1/private/key
	chown 65534 c/mnt1/home
	setpriv --reuid 65534 --regid 65534 --clear-groups sh -c 'echo mine >c/mnt1/home/draft'
	date +%s.%N
	printf 'port = 80\nworkers = 64\nlog = "info"\n' >c/mnt2/site/app.toml
	echo new >c/mnt2/site/index.html
	rm c/mnt3/site/notes.txt c/mnt3/private/key c/mnt3/home/draft`

// The page is driven by the keyboard alone.
func TestPage(t *testing.T) {
	browser, c := startBrowser(t), startCluster(t)
	before := c.shell(t, history, markup)
	root, user := c.serve(t, "c/mnt1", 0), c.serve(t, "c/client1", 65534)

	t.Run("time", func(t *testing.T) {
		p := openTab(t, browser, root)
		p.expect(names, "home", "many", "odd", "private", "site")
		p.press(names, "site")
		p.expect(names, "assets", "app.toml", "index.html")
		p.jump(before)
		p.expect(names, "assets", "app.toml", "notes.txt")
		p.await(`[...document.querySelectorAll('#plot div')].some(bar => bar.offsetHeight > 0)`)
		p.screenshot("files")
		p.press(".tabs a", "Changed since")
		p.expect("td.name a, td .badge", "app.toml", "modified", "index.html", "added", "notes.txt", "removed")
		p.screenshot("changes")
		p.press(".tabs a", "Files")
		p.expect(names, "assets", "app.toml", "notes.txt")
		p.keys("t" + kb.End)
		p.expect(names, "assets", "app.toml", "index.html")
		p.keys("u")
		p.contains(names, "many")
		p.await(`!document.getElementById('slider').disabled`)
		p.keys("t" + kb.Home)
		p.contains(".empty", "empty")
		p.keys("n")
		p.contains(names, "many")
		p.jump("+soon")
		p.await(`document.getElementById('time').validationMessage.includes('+soon')`)
	})

	t.Run("versions", func(t *testing.T) {
		p := openTab(t, browser, root+"#path=site")
		p.press(names, "app.toml")
		p.expect(lines, "port = 80", "workers = 64", `log = "info"`)
		p.press(".tabs a", "Changes")
		p.expect(".diff td.removed:not(.line), .diff td.added:not(.line)", "workers = 4", "workers = 64")
		p.contains(".versions a[aria-current]", "node 2")
		p.screenshot("versions")
		p.keys("j")
		p.expect(".diff td.added:not(.line)", "port = 80", "workers = 4", `log = "info"`)
		got := p.eval(`fetch(document.querySelector('a[download]').href).then(r => r.text())`)
		if want := "port = 80\nworkers = 4\nlog = \"info\"\n"; got != want {
			t.Errorf("downloaded %q, want %q", got, want)
		}
		p.press("button.restore", "app.toml")
		p.contains("#restore-result", "This would")
		p.keys("index.html")
		p.contains("#restore-result .error", "exists")
		p.keys(".old")
		p.press("#restore-confirm", "")
		p.contains("#restored", "Restored")
		c.shell(t, `cmp c/mnt4/site/index.html.old "c/mnt4/@t=$1/site/app.toml"; grep -q 64 c/mnt4/site/app.toml`, before)
	})

	t.Run("undelete", func(t *testing.T) {
		p := openTab(t, browser, root)
		p.press(".tabs a", "Deleted")
		p.contains(names, "private/key")
		p.screenshot("deleted")
		p.press("button.restore", "site/notes.txt")
		p.contains("#restore-result", "This would")
		c.shell(t, "test ! -e c/mnt2/site/notes.txt")
		p.press("#restore-confirm", "")
		p.contains("#restore-result pre", "dfs restore")
		p.screenshot("restore")
		c.shell(t, "grep -q 'do not lose this' c/mnt2/site/notes.txt")
	})

	t.Run("odd files", func(t *testing.T) {
		p := openTab(t, browser, root+"#path=odd")
		for _, f := range []struct{ name, shows string }{
			{markup + ".html", markup}, {"caf%E9", "latin"}, {"fifo", "not a regular file"}, {"link", "/etc"},
			{"huge", "too large"},
		} {
			p.press(names, f.name)
			p.contains(".text td, .empty", f.shows)
			p.expect("#crumbs a:last-child", f.name)
			p.expect("main img")
			p.keys("u")
		}
		if got := p.eval(`Promise.try(() => document.body.innerHTML = 'x').catch(e => e.name)`); got != "TypeError" {
			t.Errorf("the page can parse strings as HTML: %s", got)
		}
	})

	t.Run("long directory", func(t *testing.T) {
		p := openTab(t, browser, root+"#path=many")
		p.press("button", "Next")
		p.contains(".bar", "201 to 230 of 230")
		p.keys("/" + kb.Backspace + "23") // unlike a keyboard, the driver also types a shortcut
		p.expect(names, "023", "123", "223", "230")
	})

	t.Run("renamed subdirectory", func(t *testing.T) {
		c.shell(t, "ln -s ../home c/mnt1/site/out; mv c/mnt1/site c/mnt1/www")
		defer c.shell(t, "mv c/mnt1/www c/mnt1/site")
		p := openTab(t, browser, c.serve(t, "c/mnt2/www", 0)+"#at="+before)
		p.press("button.restore", "this directory")
		p.contains("#restore-result li", "removed index.html")
		p.press("#restore-close", "")
		p.press(names, "app.toml")
		p.contains(lines, "workers = 4")
		p.press("button.restore", "app.toml")
		p.keys("out/app.toml")
		p.contains("#restore-result .error", "not a directory")
	})

	t.Run("ordinary user on a client", func(t *testing.T) {
		p := openTab(t, browser, user+"#at="+before)
		p.press(names, "private")
		p.contains(".error", "permission denied")
		p.keys("u")
		p.contains(names, "many")
		p.press(".tabs a", "Deleted")
		p.contains(names, "home/draft")
		p.await(`!document.body.innerText.includes('key')`)
		p.press("button.restore", "home/draft")
		p.press("#restore-confirm", "")
		p.contains("#restored", "Restored")
		c.shell(t, `[ "$(stat -c %u c/mnt2/home/draft) $(cat c/mnt2/home/draft)" = "65534 mine" ]`)

		p = openTab(t, browser, user+"#view=file&path=site/app.toml&at="+before)
		p.press("button.restore", "app.toml")
		p.contains("#restore-result .error", "permission denied")
	})

	t.Run("project", func(t *testing.T) { testProject(t, browser, c, user) })

	t.Run("cluster", func(t *testing.T) {
		p, subdirectory := openTab(t, browser, user), c.serve(t, "c/mnt1/site", 0)
		p.press("header a", "Cluster")
		p.contains(".figures", "4 of 4 up")
		p.contains("#cluster td", "namespace")
		p.contains("#cluster td", "free of")
		c.shell(t, "./dfs dev kill c 4")
		p.contains(".figures", "3 of 4 up")
		p.contains(".figures .card:first-child", "degraded")
		p.contains("#cluster td", "has 2 of 3 copies")
		p.await(`!document.body.innerText.includes('settled')`)
		p.contains("#cluster .badge", "2 of 3 running")
		p.screenshot("cluster")

		c.shell(t, "./dfs dev kill c 3; ./dfs dev kill c 2") // no group has a quorum
		p.contains(".figures .card:first-child", "unavailable")
		openTab(t, browser, root+"#view=cluster").contains(".figures", "1 of 4 up")
		openTab(t, browser, subdirectory+"#view=cluster").contains(".figures", "1 of 4 up")
	})
}

// The page says that a time lacks calls, and leads to the moment that has them.
func TestLag(t *testing.T) {
	browser := startBrowser(t)
	c := startCluster(t)
	// The copy is late only if the shell gets the processor within a few milliseconds.
	at := c.shell(t, `mkdir burst; (cd burst && touch $(seq 300))
		for try in $(seq 50); do
			rm -rf c/mnt1/burst; cp -a burst c/mnt1; at=$EPOCHREALTIME
			[ $(ls c/mnt1/@t=$at/burst | wc -l) = 300 ] || break
		done
		rm -r c/mnt1/burst; echo $at`)
	p := openTab(t, browser, c.serve(t, "c/mnt1", 0)+"#at="+at)
	p.contains("#lag", "took effect later")
	p.press("button.restore", "burst")
	p.contains("#restore-result .error", "took effect later")
	p.press("#restore-close", "")
	p.press("#lag a", "")
	p.await(`document.getElementById('lag').hidden`)
	p.press("button.restore", "burst")
	p.contains("#restore-result", "bring back 301 paths")
}
