package posix

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// Samba's shadow_copy2 module exposes snapshots to Windows clients as "Previous Versions".
func TestSambaPreviousVersions(t *testing.T) {
	testenv.NeedPrograms(t, "smbd", "smbclient")
	w := newWorkspace(t, true)
	share, snapshots := filepath.Join(cluster.mount(0), w.dir), filepath.Join(cluster.mount(1), "@snapshots")
	state := t.TempDir()
	conf := "[global]\nmap to guest = Bad User\nguest account = root\ndisable spoolss = yes\nlog file = " + state +
		"/log\n"
	// Each smbd starts a notification daemon. Samba 4.17 answers a client that is faster than that
	// daemon with NT_STATUS_NO_MEMORY.
	conf += "change notify = no\n"
	for _, dir := range []string{
		"private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir",
	} {
		conf += dir + " = " + state + "\n"
	}
	conf += "[files]\npath = " + share + `
guest ok = yes
vfs objects = shadow_copy2
shadow:snapdir = @snapshots
shadow:format = auto-%Y.%m.%d-%H.%M.%S
`
	if err := os.WriteFile(filepath.Join(state, "smb.conf"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	samba := func(command string) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		served := make(chan error, 1)
		go func() { served <- serveSamba(l, state) }()
		_, port, _ := net.SplitHostPort(l.Addr().String())
		client := exec.Command("smbclient", "-N", "-p", port, "//127.0.0.1/files", "-c", command)
		client.Dir = state
		out, err := client.CombinedOutput()
		l.Close()
		if err = errors.Join(err, <-served); err != nil {
			log, _ := os.ReadFile(filepath.Join(state, "log"))
			t.Fatalf("%s: %v\n%s\n%s", command, err, out, log)
		}
		return string(out)
	}

	w.shell(0, "echo old >plan")
	at := time.Now().UTC().Format("2006.01.02-15.04.05")
	name := filepath.Join(snapshots, "auto-"+at)
	if err := os.Mkdir(name, 0o755); err != nil {
		t.Fatal(err)
	}
	defer os.Remove(name)
	w.shell(2, "echo 'new and longer' >plan")

	if got := samba("allinfo plan"); !regexp.MustCompile(`(?s)stream: .*, 15 bytes.*@GMT-` + regexp.QuoteMeta(at) +
		`\n.*size: 4\n`).MatchString(got) {
		t.Errorf("allinfo lacks the current or the previous version:\n%s", got)
	}
	samba(fmt.Sprintf("get @GMT-%s/plan got", at))
	if got, err := os.ReadFile(filepath.Join(state, "got")); err != nil || strings.TrimSpace(string(got)) != "old" {
		t.Errorf("the previous version is %q, %v", got, err)
	}
}

// serveSamba accepts one connection and runs smbd on it, like inetd.
func serveSamba(l net.Listener, state string) error {
	conn, err := l.Accept()
	if err != nil {
		return err
	}
	defer conn.Close()
	f, err := conn.(*net.TCPConn).File()
	if err != nil {
		return err
	}
	defer f.Close()
	server := exec.Command("smbd", "--configfile="+filepath.Join(state, "smb.conf"))
	server.Stdin, server.Stdout = f, f
	server.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // smbd signals its process group on exit
	if err := server.Start(); err != nil {
		return err
	}
	_ = server.Wait() // smbd dies from its own signal
	return nil
}
