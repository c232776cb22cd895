package client

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
)

func TestDefaultDataIsDistinct(t *testing.T) {
	t.Setenv("XDG_STATE_HOME", "/state")
	mounts := map[string]string{}
	for _, mount := range []string{
		"/mnt/a-b", "/mnt/a/b", "/mnt-a/b", "/mnt/a%2Db", "/mnt/a%2Fb", "/mnt/a b", "/mnt/a,b",
	} {
		dir, err := DefaultData(mount)
		if err != nil || mounts[dir] != "" || strings.ContainsAny(dir, " ,") {
			t.Errorf("%s has %q, %v; so has %q", mount, dir, err, mounts[dir])
		}
		mounts[dir] = mount
	}
}

func TestOptions(t *testing.T) {
	var c Config
	err := c.SetOptions("defaults,_netdev,x-systemd.automount,rw,ro,suid,nosuid,noexec,"+
		"addr=a:1,addr=[::1]:2,timeout=3s", false)
	want := Config{ReadOnly: true, NoExec: true, Addresses: []string{"a:1", "[::1]:2"}, Timeout: 3 * time.Second}
	if err != nil || !reflect.DeepEqual(c, want) {
		t.Errorf("got %+v, %v", c, err)
	}
	for list, sloppyAccepts := range map[string]bool{
		"sync": true, "ro=0": true, "addr=host": false, "timeout=3": false, "timeout=-1s": false, "soft=x": false,
		"memory=lots": false,
	} {
		if err := c.SetOptions(list, false); !errors.Is(err, errs.Invalid) {
			t.Errorf("%s: %v", list, err)
		}
		if err := c.SetOptions(list, true); (err == nil) != sloppyAccepts {
			t.Errorf("%s, sloppy: %v", list, err)
		}
	}
}
