package replicated_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/client/dial"
	"dfs/replicated"
	"dfs/replicated/replicatedtest"
)

var asClient = replicated.Options{Client: true}

func TestClientRights(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), replicatedtest.Start(t, 1)
	node := c.Node(0)
	for _, name := range []string{"shop-1", "payroll"} {
		ok(replicated.Open(ctx, node, journals, name, replicated.Options{}))
	}
	client := ok(c.Dial(ctx, replicated.Grant{Objects: []string{"shop-*"}}))
	tryOpen := func(name string, o replicated.Options) error {
		return errOf(replicated.Open(ctx, client, journals, name, o))
	}
	wantError(t, "host", tryOpen("shop-1", replicated.Options{}), replicated.ErrDenied)
	wantError(t, "another object", tryOpen("payroll", asClient), replicated.ErrDenied)
	wantError(t, "a missing object", tryOpen("shop-2", asClient), replicated.ErrNotFound)
	o := ok(replicated.Open(ctx, client, journals, "shop-1", asClient))
	shard := o.Shard(0)
	long := strings.Repeat("x", replicated.MaxArg-100) // the reply of lines takes several calls
	first := stamped(ctx, shard, long)
	sent := ok(write.Send(ctx, shard, long))
	if check(sent.Durable(ctx)); len(ok(sent.Replies(ctx))) != 1 {
		t.Error("Replies lacks the host")
	}
	wantLines(t, "the past", ok(lines.At(ctx, shard, first.Time, none)), long)
	wantError(t, "Delete", replicated.Delete(ctx, client, "shop-1"), replicated.ErrDenied)
	wantError(t, "Trim", shard.Trim(ctx, time.Now()), replicated.ErrDenied)
	wantError(t, "Snapshot", shard.Snapshot(ctx), replicated.ErrDenied)
	wantError(t, "Export", errOf(o.Export(ctx, io.Discard)), replicated.ErrDenied)
	wantError(t, "Token", errOf(client.Token(ctx)), replicated.ErrDenied)

	reader := ok(c.Dial(ctx, replicated.Grant{Objects: []string{"*"}, ReadOnly: true}))
	shard = ok(replicated.Open(ctx, reader, journals, "shop-1", asClient)).Shard(0)
	wantError(t, "a read-only update", errOf(write.Call(ctx, shard, "no")), replicated.ErrDenied)
	wantLines(t, "read-only", ok(lines.Call(ctx, shard, none)), long, long)

	for _, objects := range [][]string{nil, {""}, {"a/b"}, {"[a]"}} {
		grant := replicated.Grant{Objects: objects}
		wantError(t, fmt.Sprint(objects), errOf(node.ClientToken(ctx, grant)), replicated.ErrInvalid)
	}
}

// A client whose argument is raw bytes passes its own checks, and can send what hosts take for a later release.
func TestClientCannotStopHosts(t *testing.T) {
	t.Parallel()
	hosted, forged := replicated.NewType[int]("t"), replicated.NewType[int]("t")
	replicated.NewUpdate(hosted, "add", func(sum *int, _ replicated.Stamp, n marshaled[int]) (int, error) {
		*sum += n.body
		return *sum, nil
	})
	add := replicated.NewUpdate(forged, "add", func(*int, replicated.Stamp, marshaled[any]) (int, error) {
		return 0, nil
	})
	ctx, c := testContext(t), replicatedtest.Start(t, 1)
	ok(replicated.Open(ctx, c.Node(0), hosted, "o", replicated.Options{}))
	client := ok(c.Dial(ctx, replicated.Grant{Objects: []string{"o"}}))
	shard := ok(replicated.Open(ctx, client, forged, "o", asClient)).Shard(0)
	sent := ok(add.Send(ctx, shard, marshaled[any]{"text"}))
	if _, err := sent.Delivered(ctx); !errors.Is(err, replicated.ErrUnknownMethod) {
		t.Fatalf("a malformed argument: got error %v", err)
	}
	if sum := ok(add.Call(ctx, shard, marshaled[any]{2})); sum != 2 {
		t.Errorf("the sum is %d", sum)
	}
}

func TestClientTokens(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), replicatedtest.Start(t, 3)
	node, all := c.Node(0), replicated.Grant{Objects: []string{"*"}}
	host := ok(replicated.Open(ctx, node, journals, "j", replicated.Options{}))
	wantDenied := func(token, want string) {
		t.Helper()
		_, err := replicated.Dial(ctx, replicated.ClientConfig{Dir: t.TempDir(), Token: token})
		if wantError(t, want, err, replicated.ErrDenied); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	wantDenied(ok(node.Token(ctx)), "admits a node")

	// CN6: a token is for a mount or for objects, and the wrong use does not spend it.
	forMount := ok(control.CreateClientToken.Call(ctx, c.Dir(0), control.ClientTokenRequest{Lifetime: time.Hour})).Token
	wantDenied(forMount, "is for a mount")
	mountDir := t.TempDir()
	check(ok(dial.Enroll(ctx, dial.Enrolment{Token: forMount, Data: mountDir})).Close())
	asMount := replicated.ClientConfig{Dir: mountDir}
	wantError(t, "a mount's key", errOf(replicated.Dial(ctx, asMount)), replicated.ErrDenied)
	config := replicated.ClientConfig{Dir: t.TempDir(), Token: ok(node.ClientToken(ctx, all))}
	enrolment := dial.Enrolment{Token: config.Token, Data: t.TempDir()}
	wantError(t, "mount", errOf(dial.Enroll(ctx, enrolment)), replicated.ErrDenied)

	check(ok(replicated.Dial(ctx, config)).Close())
	wantDenied(config.Token, "already used")
	unused := ok(node.ClientToken(ctx, all))
	check(node.Revoke(ctx, unused))
	wantDenied(unused, "revoked")
	brief := ok(node.ClientToken(ctx, replicated.Grant{Objects: all.Objects, Expires: time.Second}))
	time.Sleep(1100 * time.Millisecond) // the token expires by the real clock
	wantDenied(brief, "expired")

	addresses := []string{ok(node.Members(ctx))[2].Address}
	client := ok(replicated.Dial(ctx, replicated.ClientConfig{Dir: config.Dir, Addresses: addresses}))
	o := ok(replicated.Open(ctx, client, journals, "j", asClient))
	watcher := ok(o.Shard(0).Watch(ctx, write.Trigger(func(replicated.Delivery, string, int) {})))
	ok(write.Call(ctx, o.Shard(0), "before"))
	check(watcher.Next(ctx))
	check(node.Revoke(ctx, config.Token))
	wantError(t, "an update", errOf(write.Call(ctx, o.Shard(0), "after")), replicated.ErrDenied)
	wantError(t, "a query", errOf(lines.Call(ctx, o.Shard(0), none)), replicated.ErrDenied)
	wantError(t, "Next", watcher.Next(ctx), replicated.ErrDenied)
	wantLines(t, "after the revocation", ok(lines.Call(ctx, host.Shard(0), none)), "before")
	<-client.Done()
	<-o.Done()
	wantError(t, "the node", client.Err(), replicated.ErrDenied)
	check(client.Close())
	wantError(t, "Dial", errOf(replicated.Dial(ctx, config)), replicated.ErrDenied)
}

// A client outlives all the nodes that its token names.
func TestClientLearnsAddresses(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), replicatedtest.Start(t, 1)
	client := ok(c.Dial(ctx, replicated.Grant{Objects: []string{"j"}}))
	ok(client.Host(ctx))
	token := ok(c.Node(0).Token(ctx))
	next := ok(replicated.Start(ctx, replicated.Config{Dir: t.TempDir(), Listen: "127.0.0.1:0", Token: token}))
	defer next.Close()
	ok(replicated.Open(ctx, next, journals, "j", replicated.Options{}))
	shard := ok(replicated.Open(ctx, client, journals, "j", asClient)).Shard(0)
	ok(write.Call(ctx, shard, "first"))
	check(c.Node(0).Leave(ctx))
	wantLines(t, "at the new node", ok(lines.Call(ctx, shard, none)), "first")
}

// OB15
func TestWatch(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), replicatedtest.Start(t, 1)
	for _, volatile := range []bool{false, true} {
		name, options := fmt.Sprint("j-", volatile), replicated.Options{Volatile: volatile}
		host := ok(replicated.Open(ctx, c.Node(0), journals, name, options))
		local := ok(replicated.Connect(ctx, c.Dir(0)))
		defer local.Close()
		shard := ok(replicated.Open(ctx, local, journals, name, asClient)).Shard(0)
		ok(write.Call(ctx, shard, "earlier"))
		var seen []string
		w := ok(shard.Watch(ctx, write.Trigger(func(d replicated.Delivery, line string, n int) {
			seen = append(seen, fmt.Sprint(line, n))
		})))
		brief, cancel := context.WithTimeout(ctx, 1200*time.Millisecond) // outlasts a poll
		wantError(t, "an idle shard", w.Next(brief), context.DeadlineExceeded)
		cancel()
		for _, line := range []string{"a", "", "b"} { // the second fails
			_, _ = write.Call(ctx, shard, line)
		}
		check(w.Next(ctx))
		check(w.Next(ctx))

		// The next replica has neither the reply nor, if the shard is volatile, the state.
		want := "c2"
		if !volatile {
			ok(write.Call(ctx, shard, "missed"))
			check(shard.Snapshot(ctx))
			want = "c6"
		}
		host.Close()
		ok(replicated.Open(ctx, c.Node(0), journals, name, options))
		ok(write.Call(ctx, shard, "before the error"))
		wantError(t, "a gap", w.Next(ctx), replicated.ErrGone)
		ok(write.Call(ctx, shard, "c"))
		check(w.Next(ctx))
		wantLines(t, name, seen, "a2", "b3", want)
		wantError(t, "no trigger", errOf(shard.Watch(ctx)), replicated.ErrInvalid)
	}
}

const (
	hostVariable = "DFS_TEST_HOST"
	killedShards = 4
)

// TestHostProcess is a program of TestClientWhileNodesAreKilled.
func TestHostProcess(t *testing.T) {
	var config replicated.Config
	if json.Unmarshal([]byte(os.Getenv(hostVariable)), &config) != nil {
		return
	}
	node := ok(replicated.Start(t.Context(), config))
	ok(replicated.Open(t.Context(), node, journals, "j", replicated.Options{Shards: killedShards}))
	fmt.Print("!")
	_, _ = io.Copy(io.Discard, os.Stdin) // until the test has ended
	os.Exit(0)
}

// startHost starts a host in a process, and returns a function that waits until it has opened the object.
func startHost(t *testing.T, config replicated.Config) (*exec.Cmd, func()) {
	cmd := exec.Command(os.Args[0], "-test.run=^TestHostProcess$")
	cmd.Env, cmd.Stderr = append(os.Environ(), hostVariable+"="+string(ok(json.Marshal(config)))), os.Stderr
	ok(cmd.StdinPipe())
	output := ok(cmd.StdoutPipe())
	check(cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	return cmd, func() { ok(io.ReadFull(output, make([]byte, 1))) }
}

// Five programs start from a list. The node that a client uses is killed, stopped or wiped, again and again.
// Each of the client's updates is executed once, and its watchers see each of them in order.
func TestClientWhileNodesAreKilled(t *testing.T) {
	l := newListed(t, 5)
	ctx, hosts, opened := l.ctx, make([]*exec.Cmd, 5), make([]func(), 5)
	for i, config := range l.configs {
		hosts[i], opened[i] = startHost(t, config)
	}
	index := map[int]int{} // of each node in hosts
	var token string
	for i, config := range l.configs {
		opened[i]()
		node := ok(replicated.Connect(ctx, config.Dir))
		index[node.ID()], token = i, ok(node.ClientToken(ctx, replicated.Grant{Objects: []string{"j"}}))
		check(node.Close())
	}
	client := ok(replicated.Dial(ctx, replicated.ClientConfig{Dir: t.TempDir(), Token: token}))
	defer client.Close()
	o := ok(replicated.Open(ctx, client, journals, "j", asClient))

	var running sync.WaitGroup
	progress, stop := make(chan struct{}), make(chan struct{})
	for i := range killedShards {
		shard, seen, last := o.Shard(i), 0, false
		watcher := ok(shard.Watch(ctx, write.Trigger(func(_ replicated.Delivery, line string, n int) {
			if seen++; n != seen || line != fmt.Sprint(n) && line != "last" {
				t.Errorf("shard %d: notification %d is of %q, line %d", i, seen, line, n)
			}
			last = line == "last"
		})))
		running.Go(func() {
			for !last {
				check(watcher.Next(ctx))
			}
		})
		running.Go(func() {
			for n := 0; ; {
				var sent []replicated.Future[int]
				for range 10 {
					sent = append(sent, ok(write.Send(ctx, shard, fmt.Sprint(n+len(sent)+1))))
				}
				for _, f := range sent {
					if n++; ok(f.Reply(ctx)) != n {
						t.Errorf("shard %d: update %d has made line %d", i, n, ok(f.Reply(ctx)))
					}
				}
				select {
				case <-stop:
					if ok(write.Call(ctx, shard, "last")); len(ok(lines.Call(ctx, shard, none))) != n+1 {
						t.Errorf("shard %d does not have %d lines", i, n+1)
					}
					return
				case progress <- struct{}{}:
				case <-time.After(10 * time.Millisecond):
				}
			}
		})
	}
	for _, fault := range []string{"kill", "stop", "wipe", "kill"} {
		before := ok(client.Host(ctx))
		i := index[before.Node()]
		if fault == "stop" {
			check(hosts[i].Process.Signal(syscall.SIGSTOP))
		} else {
			_, _ = hosts[i].Process.Kill(), hosts[i].Wait()
		}
		eventually(ctx, t, "the client uses another node", func() bool {
			return ok(client.Host(ctx)).Node() != before.Node()
		})
		for range 5 * killedShards {
			<-progress
		}
		switch fault {
		case "stop": // it still has the client's old requests
			check(hosts[i].Process.Signal(syscall.SIGCONT))
			eventually(ctx, t, "the host is back", func() bool { return len(o.View().Hosts) == 5 })
			continue
		case "wipe":
			check(os.RemoveAll(l.configs[i].Dir))
		}
		hosts[i], opened[i] = startHost(t, l.configs[i])
		opened[i]()
	}
	close(stop)
	running.Wait()
}

// No call of a program fails while the nodes replace their keys, and one that was closed follows later.
func TestClientsFollowNewKeys(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), replicatedtest.Start(t, 3)
	all := replicated.Grant{Objects: []string{"*"}}
	host := ok(replicated.Open(ctx, c.Node(0), journals, "j", replicated.Options{}))
	absent := replicated.ClientConfig{Dir: t.TempDir(), Token: ok(c.Node(0).ClientToken(ctx, all))}
	check(ok(replicated.Dial(ctx, absent)).Close())
	shard := ok(replicated.Open(ctx, ok(c.Dial(ctx, all)), journals, "j", asClient)).Shard(0)

	rotated := make(chan error, 1)
	go func() {
		_, first := control.RotateKeys.Call(ctx, c.Dir(1), nil)
		_, second := control.RotateKeys.Call(ctx, c.Dir(2), nil)
		rotated <- errors.Join(first, second)
	}()
	var want []string
	for last := false; !last; {
		last, want = len(rotated) > 0, append(want, fmt.Sprint(len(want)))
		ok(write.Call(ctx, shard, want[len(want)-1]))
	}
	check(<-rotated)
	wantLines(t, "at the host", ok(lines.Call(ctx, host.Shard(0), none)), want...)

	late := ok(replicated.Dial(ctx, absent))
	defer late.Close()
	shard = ok(replicated.Open(ctx, late, journals, "j", asClient)).Shard(0)
	wantLines(t, "at the absent program", ok(lines.Call(ctx, shard, none)), want...)
}

// A program whose cluster is rolled back ends, and can then accept the older state.
func TestClientOfRolledBackCluster(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), replicatedtest.Start(t, 1)
	restart := func(script string) {
		check(c.Stop(0))
		check(exec.Command("sh", "-ec", script, c.Dir(0)).Run())
		check(c.Restart(ctx, 0))
		ok(replicated.Open(ctx, c.Node(0), journals, "j", replicated.Options{}))
	}
	ok(replicated.Open(ctx, c.Node(0), journals, "j", replicated.Options{}))
	config := replicated.ClientConfig{Dir: t.TempDir()}
	config.Token = ok(c.Node(0).ClientToken(ctx, replicated.Grant{Objects: []string{"j"}}))
	client := ok(replicated.Dial(ctx, config))
	defer client.Close()
	shard := ok(replicated.Open(ctx, client, journals, "j", asClient)).Shard(0)
	ok(write.Call(ctx, shard, "old"))
	restart(`cp -a "$0" "$0.image"`)
	ok(write.Call(ctx, shard, "later"))
	restart(`rm -r "$0"; mv "$0.image" "$0"`)

	select {
	case <-client.Done():
	case <-ctx.Done():
	}
	wantError(t, "the client", client.Err(), replicated.ErrRolledBack)
	client.Close()
	again := ok(replicated.Dial(ctx, config))
	defer again.Close()
	shard = ok(replicated.Open(ctx, again, journals, "j", asClient)).Shard(0)
	wantLines(t, "after accepting", ok(lines.Call(ctx, shard, none)), "old")
}
