package client

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/linux/mountpoint"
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
	c, err := NewConfig("/data", "/mnt", "defaults,_netdev,x-systemd.automount,rw,ro,suid,nosuid,noexec,noatime,"+
		"strictatime,fg,bg,addr=a:1,addr=[::1]:2,timeout=3s,soft=5s", false)
	if want := mountpoint.DefaultFlags | unix.MS_RDONLY | unix.MS_NOEXEC | unix.MS_STRICTATIME; err != nil ||
		c.Flags != want || !c.Background || c.Timeout != 3*time.Second ||
		!reflect.DeepEqual(c.Addresses, []string{"a:1", "[::1]:2"}) {
		t.Errorf("got %+v, %v", c, err)
	}
	next, err := c.remounted("remount,rw,sync,user_id=0,timeout=4s")
	if err != nil || next.Flags != mountpoint.DefaultFlags|unix.MS_SYNCHRONOUS || next.Soft != c.Soft ||
		next.Timeout != 4*time.Second {
		t.Errorf("after a remount: %+v, %v", next, err)
	}
	if _, err := c.remounted("cache=1s"); !errors.Is(err, errs.Invalid) {
		t.Errorf("a remount with another cache: %v", err)
	}
	for list, sloppyAccepts := range map[string]bool{
		"bogus": true, "ro=0": true, "addr=host": false, "timeout=3": false, "timeout=-1s": false, "soft=x": false,
		"memory=lots": false,
	} {
		if _, err := NewConfig("/data", "/mnt", list, false); !errors.Is(err, errs.Invalid) {
			t.Errorf("%s: %v", list, err)
		}
		if _, err := NewConfig("/data", "/mnt", list, true); (err == nil) != sloppyAccepts {
			t.Errorf("%s, sloppy: %v", list, err)
		}
	}
}
