package execpath

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

const childName = "child" // not a path, so that Get cannot rely on os.Args[0]

func TestMain(m *testing.M) {
	if os.Args[0] != childName {
		os.Exit(m.Run())
	}
	if err := errors.Join(os.Remove("link"), os.Chdir("/")); err != nil {
		panic(err)
	}
	fmt.Print(Get())
}

func TestGet(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	link := filepath.Join(dir, "link")
	for started, want := range map[string]string{link: link, "./link": link, self: self, "/proc/self/exe": self} {
		if err := os.Symlink(self, link); err != nil {
			t.Fatal(err)
		}
		got, err := (&exec.Cmd{Path: started, Args: []string{childName}, Dir: dir}).CombinedOutput()
		if err != nil || string(got) != want+"<nil>" {
			t.Errorf("started as %s: got %q, %v; want %s", started, got, err, want)
		}
	}
}
