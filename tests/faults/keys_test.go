package faults

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	bytesorder "encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/client"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/internal/rpc"

	"golang.org/x/sys/unix"
)

// newFive returns five nodes over TLS, and clients that are numbered from 6.
func newFive(t *testing.T, clients int) *secure {
	c := newSecure(t, noSettings)
	c.grow()
	c.grow()
	if err := c.AddClients(clients); err != nil {
		t.Fatal(err)
	}
	for n := range clients {
		c.restart(6 + n)
	}
	return c
}

// keys runs dfs keys at node n, and returns what it has printed.
func (c *cluster) keys(n int, args ...string) (string, error) {
	args = append(append([]string{"keys"}, args...), "--data", c.Nodes[n-1].Config.Data)
	out, err := exec.Command(binary, args...).CombinedOutput()
	return string(out), err
}

func (c *cluster) rotate(n int, args ...string) string {
	c.t.Helper()
	out, err := c.keys(n, append([]string{"rotate"}, args...)...)
	if err != nil {
		c.t.Fatalf("dfs keys rotate: %v\n%s", err, out)
	}
	return out
}

func (c *cluster) keysOf(n int) control.Keys {
	if st, err := control.GetStatus(c.t.Context(), c.Nodes[n-1].Config.Data); err == nil {
		return *st.Keys
	}
	return control.Keys{}
}

// awaitRotated waits until all nodes use one authority, and no rotation waits for a node or a client.
func (c *cluster) awaitRotated() {
	c.t.Helper()
	waitFor(c.t, "the rotation to finish", func() bool {
		for n := range c.Nodes {
			k := c.keysOf(n + 1)
			if k.Generation < 2 || k.Unfinished() || len(k.Clients) > 0 || k.Authority != c.keysOf(1).Authority {
				return false
			}
		}
		return true
	})
}

func (c *cluster) clientToken() string {
	request := control.ClientTokenRequest{Lifetime: time.Hour}
	return must(control.CreateClientToken.Call(c.t.Context(), c.Nodes[0].Config.Data, request))(c.t).Token
}

func (c *cluster) stop(which ...int) {
	c.t.Helper()
	if _, err := c.Stop(c.selected(which)); err != nil {
		c.t.Fatal(err)
	}
}

// A thief has the keys from the disk of a node.
type thief struct {
	c      *secure
	stolen *identity.Credentials
}

func (c *secure) steal(n int) thief {
	return thief{c, must(datadir.LoadCredentials(c.Nodes[n-1].Config.Data, time.Now))(c.t)}
}

// forge returns credentials with a key of the thief's, for a node that seems to have just been replaced.
func (h thief) forge(node ids.NodeID) *identity.Credentials {
	t, key := h.c.t, must(identity.NewKey())(h.c.t)
	name := identity.Name{Cluster: "faults", Node: node, AdmittedAt: time.Now().Unix() + 1}
	cert := must(h.stolen.Authority().Issue(name, identity.PublicKey(key), time.Now()))(t)
	return must(identity.NewCredentials(h.stolen.Authority(), cert.Raw, key, time.Now))(t)
}

// dial connects to node n, whatever certificate that has.
func (h thief) dial(n int, protocol string, creds *identity.Credentials) net.Conn {
	nc := must(net.Dial("tcp", h.c.Nodes[n-1].Config.Listen))(h.c.t)
	h.c.t.Cleanup(func() { nc.Close() })
	_ = nc.SetDeadline(time.Now().Add(waitTimeout))
	return tls.Client(nc, &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{protocol},
		Certificates: []tls.Certificate{{Certificate: [][]byte{creds.Certificate().Raw}, PrivateKey: creds.Key()}},
	})
}

// accepted reports whether node n takes creds for those of a member.
func (h thief) accepted(n int, creds *identity.Credentials) bool {
	check := rpc.Method[[]identity.Peer, rpc.None]("check")
	_, err := check.Call(h.c.t.Context(), rpc.Over(h.dial(n, "dfs-ask/1", creds), 1<<20), nil)
	return err == nil
}

// link opens a link to node n, whose ID must be higher than that of creds.
func (h thief) link(n int, creds *identity.Credentials) (net.Conn, error) {
	id := must(datadir.ReadIdentity(h.c.Nodes[n-1].Config.Data))(h.c.t)
	hello := must(json.Marshal(map[string]any{
		"build": dataformat.Self(), "cluster": id.Cluster, "shards": id.Shards, "replicas": id.Replicas,
		"authority": id.Authority, "clock": hlc.FromTime(time.Now()),
	}))(h.c.t)
	nc, order := h.dial(n, "dfs-link/1", creds), bytesorder.LittleEndian
	send := func(kind byte, body []byte) error {
		b := order.AppendUint16(append([]byte("dfsF\x01"), kind), uint16(len(body)))
		b = order.AppendUint32(order.AppendUint32(b, uint32(creds.Name.Node)), uint32(id.Node))
		_, err := nc.Write(append(b, body...))
		return err
	}
	header, err := make([]byte, 16), send(1, hello)
	if err == nil {
		_, err = io.ReadFull(nc, header)
	}
	if err == nil && header[5] != 1 {
		err = errors.New("refused")
	}
	if err == nil {
		err = send(3, nil)
	}
	return nc, err
}

// granted reports whether node n hands the key of its authority to a node that proves to have key.
func (h thief) granted(n int, node ids.NodeID, key ed25519.PrivateKey) bool {
	nc := must(net.Dial("tcp", h.c.Nodes[n-1].Config.Listen))(h.c.t)
	q := identity.Inquiry{Node: node, Offer: identity.NewOffer(node, key, key)}
	return must(clientlink.Inquire(h.c.t.Context(), nc, q))(h.c.t).Sealed != nil
}

// pose answers at a new address as the node whose disk the thief has. believed is set if a client completes a
// handshake there.
func (h thief) pose() (address string, believed *atomic.Bool) {
	listener, believed := must(net.Listen("tcp", "127.0.0.1:0"))(h.c.t), new(atomic.Bool)
	h.c.t.Cleanup(func() { listener.Close() })
	go func() {
		for nc, err := listener.Accept(); err == nil; nc, err = listener.Accept() {
			if secured, err := h.stolen.Secure(context.Background(), nc, 0); err == nil {
				believed.CompareAndSwap(false, identity.IsClientConn(secured))
				_, _ = rpc.ReadRequest(secured, 1<<20)
				_ = rpc.Write(secured, rpc.Reply(identity.InquiryReply{}, nil))
			}
			nc.Close()
		}
	}()
	return listener.Addr().String(), believed
}

// checkLockedOut fails the test if one of the nodes accepts anything that the thief can make.
func (h thief) checkLockedOut(nodes ...int) {
	t := h.c.t
	t.Helper()
	for _, n := range nodes {
		for _, creds := range []*identity.Credentials{h.stolen, h.forge(1), h.forge(4)} {
			_, err := h.link(n, creds)
			as := creds.Name.Node
			if asks, key := h.accepted(n, creds), h.granted(n, as, creds.Key()); asks || key || err == nil {
				t.Errorf("node %d and the thief as node %d: request %v, key %v, link %v", n, as, asks, key, err)
			}
		}
		// The thief knows the new fingerprint, and can name it in a token that the old key signs.
		a := *must(datadir.LoadCredentials(h.c.Nodes[n-1].Config.Data, time.Now))(t).Authority()
		a.Key = h.stolen.Authority().Key
		token := must(a.NewToken("faults", []string{h.c.Nodes[n-1].Config.Listen}, time.Hour, 0, time.Now()))(t)
		if _, err := membership.Join(t.Context(), token.Encode(), h.c.config(t)); !errors.Is(err, errs.AccessDenied) {
			t.Errorf("joining at node %d with a forged token: %v", n, err)
		}
	}
}

// checkLinksKept fails the test if a rotation has made one of the nodes close a link.
func (c *cluster) checkLinksKept(nodes ...int) {
	c.t.Helper()
	for _, n := range c.selected(nodes) {
		if log := must(os.ReadFile(n.LogPath()))(c.t); strings.Contains(string(log), "closing a link") {
			c.t.Errorf("%v has closed a true link", n)
		}
	}
}

func (c *cluster) checkWrites(log string, ledgers []*ledger, readers ...int) {
	c.t.Helper()
	awaitProgress(c.t, "to go on", ledgers) // a writer ends at its first failed call
	for _, l := range ledgers {
		l.finish()
	}
	for _, n := range readers {
		checkLedgers(c.t, n, c.readFile(n, log), ledgers)
	}
}

// Five nodes replace their keys while they and a client write. Nodes and clients that were absent catch
// up, and a thief with a disk from any earlier time gets nowhere.
func TestKeysRotation(t *testing.T) {
	c := newFive(t, 2)
	ledgers := []*ledger{c.startAppender(1, "log"), c.startAppender(3, "log"), c.startAppender(6, "log")}
	awaitProgress(t, "to start", ledgers)
	first := c.Nodes[0].Config.Data

	t.Log("the disk of node 2, which remains a member; two rotations at once")
	h := c.steal(2)
	if !h.accepted(5, h.stolen) {
		t.Fatal("the stolen keys are useless from the start")
	}
	waiting := h.dial(5, "dfs-ask/1", h.stolen)
	if err := waiting.(*tls.Conn).Handshake(); err != nil {
		t.Fatal(err)
	}
	joinToken := must(control.CreateToken.Call(t.Context(), first, control.TokenRequest{Lifetime: time.Hour}))(t)
	clientToken := c.clientToken()
	var both sync.WaitGroup
	for _, n := range []int{2, 5} {
		both.Go(func() {
			if out, err := c.keys(n, "rotate"); err != nil {
				t.Errorf("at node %d: %v\n%s", n, err, out)
			}
		})
	}
	both.Wait()
	leave := rpc.Method[rpc.None, rpc.None]("leave")
	if _, err := leave.Call(t.Context(), rpc.Over(waiting, 1<<20), rpc.None{}); err == nil {
		t.Fatal("a connection from before the rotation has removed node 2")
	}
	c.awaitRotated()
	h.checkLockedOut(1, 3, 5)
	_, err := membership.Join(t.Context(), joinToken.Token, c.config(t))
	if !strings.Contains(fmt.Sprint(err), "replaced its keys") {
		t.Errorf("an old join token: %v", err)
	}
	err = client.Enroll(t.Context(), clientToken, client.Config{Config: c.config(t)})
	if !errors.Is(err, identity.ErrOldToken) {
		t.Errorf("an old client token: %v", err)
	}
	c.checkLinksKept(1, 2, 3, 4, 5)

	t.Log("node 4 and a client miss two rotations, and the thief poses as node 4")
	c.stop(7, 4)
	c.awaitMembers(1, 4)
	h, absent := c.steal(3), c.steal(4)
	if out, err := c.keys(1, "rotate"); err == nil || !strings.Contains(out, "dfs keys rotate --absent 4") {
		t.Fatalf("without vouching for node 4: %v\n%s", err, out)
	}
	link := must(h.link(5, h.forge(4)))(t)
	c.rotate(1, "--absent", "4")
	_ = link.SetDeadline(time.Now().Add(time.Second))
	if _, err := io.Copy(io.Discard, link); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the link of the thief has outlasted the rotation")
	}
	h.checkLockedOut(2, 5)
	if out := c.rotate(2, "--absent", "4"); !strings.Contains(out, "node 4, client 2") {
		t.Errorf("the command does not say who is waiting:\n%s", out)
	}
	waitFor(t, "the status to say who is waiting", func() bool { // node 1 may lag behind node 2
		status, _ := exec.Command(binary, "status", "--verbose", "--data", first).Output()
		return strings.Contains(string(status), "the rotation of the keys has not reached node 4")
	})
	c.checkWrites("log", ledgers, 2, 6)

	t.Log("node 4 returns when the quorum needs it")
	c.kill(2, 3)
	c.restart(4)
	c.restart(2, 3)
	address, believed := h.pose() // the client tries that address first
	late := c.Clients[1]
	c.launchWith(late, "mount", "--foreground", "-o", "addr="+address, late.Config.Data, late.Config.Mount)
	waitFor(t, "the client to serve", func() bool {
		st, err := control.GetStatus(t.Context(), late.Config.Data)
		return err == nil && st.Phase == control.Serving
	})
	if c.awaitRotated(); believed.Load() {
		t.Error("the client that was absent has believed the thief")
	}
	absent.checkLockedOut(1, 5)
	c.checkLinksKept(1, 4)
	checkLedgers(t, 7, c.readFile(7, "log"), ledgers)
	checkLedgers(t, 4, c.readFile(4, "log"), ledgers)

	t.Log("a removed node cannot return, and a new one joins")
	c.stop(5)
	c.awaitMembers(1, 4)
	h = c.steal(5)
	must(control.RemoveNode.Call(t.Context(), first, control.RemoveRequest{Node: 5, Force: true}))(t)
	c.rotate(4)
	h.checkLockedOut(1, 4)
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	out, _ := exec.CommandContext(ctx, binary, "node", "--config", c.Nodes[4].ConfigPath()).CombinedOutput()
	if !strings.Contains(string(out), "node 5 was removed") {
		t.Errorf("the removed node does not learn of it:\n%s", out)
	}
	c.stop(5)
	c.Nodes = c.Nodes[:4]
	c.grow()
	c.rotate(5)
	c.awaitRotated()
}

// A rotation is interrupted at each of its stages, by the death of the command's node or of all nodes. It
// finishes by itself, and can be repeated.
func TestKeysRotationIsInterrupted(t *testing.T) {
	c := newFive(t, 1)
	h, ledgers := c.steal(3), []*ledger{c.startAppender(6, "log")}
	awaitProgress(t, "to start", ledgers)

	t.Log("a node that hangs holds the rotation up, and the command is killed")
	c.signal(5, unix.SIGSTOP)
	command := exec.Command(binary, "keys", "rotate", "--data", c.Nodes[1].Config.Data)
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- command.Wait() }()
	waitFor(t, "node 5 to be named", func() bool { // the command refuses if it has already lost its link
		k := c.keysOf(1)
		return len(ended) > 0 || k.Preparing && slices.Equal(k.Nodes, []ids.NodeID{5})
	})
	if len(ended) == 0 {
		request := control.TokenRequest{Lifetime: time.Hour}
		_, err := control.CreateToken.Call(t.Context(), c.Nodes[0].Config.Data, request)
		if forged := h.accepted(1, h.forge(5)); !errors.Is(err, errs.AccessDenied) || forged {
			t.Errorf("during the rotation: creating a token: %v; forged certificate accepted: %v", err, forged)
		}
	}
	_ = command.Process.Kill()
	c.kill(5)
	c.awaitMembers(2, 4)
	c.rotate(2, "--absent", "5")
	c.restart(5)
	c.awaitRotated()

	for _, stage := range []string{`"next"`, `"draft"`, "in force"} {
		for _, victims := range [][]int{{1}, {1, 2, 3, 4, 5}} { // node 1 leads, and runs the command
			t.Logf("killing %v at %s", victims, stage)
			for n := 1; n <= 5; n++ {
				c.awaitMembers(n, 5)
			}
			next := c.keysOf(1).Generation + 1
			var command sync.WaitGroup
			command.Go(func() { _, _ = c.keys(1, "rotate") })
			for start := time.Now(); time.Since(start) < waitTimeout; time.Sleep(200 * time.Microsecond) {
				b, _ := os.ReadFile(filepath.Join(c.Nodes[0].Config.Data, "keys", "ring"))
				charters, _, _ := strings.Cut(string(b), `"next"`)
				if strings.Contains(string(b), stage) || strings.Contains(charters, fmt.Sprint(`"generation":`, next)) {
					break
				}
			}
			c.kill(victims...)
			command.Wait()
			c.restart(victims...)
			waitFor(t, "the new keys", func() bool { return c.keysOf(1).Generation == next })
			c.awaitRotated()
		}
	}
	c.rotate(1)
	h.checkLockedOut(1, 2, 3, 4, 5)
	c.checkWrites("log", ledgers, 1, 6)
}

// A node and a client that know too few of the nodes refuse the new authority, and say what to do.
func TestKeysWithoutWitnesses(t *testing.T) {
	c := newSecure(t, noSettings)
	if err := c.AddClients(1); err != nil {
		t.Fatal(err)
	}
	c.restart(4)
	c.shell(`echo kept >$0`, c.path(3, "file"))
	c.stop(4, 3)
	c.awaitMembers(1, 2)
	c.rotate(1, "--absent", "3")

	// It is as if node 2 had been replaced meanwhile, so that only node 1 vouches.
	data, lost := c.Nodes[2].Config.Data, identity.PublicKey(must(identity.NewKey())(t))
	ring := must((&datadir.Dir{Path: data}).LoadKeyState())(t).Ring
	ring.Nodes[2] = identity.NodeKey{Key: lost, Made: 1, Done: 1}
	ring.Nodes[3] = identity.NodeKey{Key: ring.Nodes[3].Key, Made: 1, Done: 1}
	if err := datadir.SaveRing(data, ring); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(c.Clients[0].Config.Data, "trust.json")
	var trust map[string]any
	err := json.Unmarshal(must(os.ReadFile(path))(t), &trust)
	trust["witnesses"] = ring.Witnesses()
	if err := errors.Join(err, os.WriteFile(path, must(json.Marshal(trust))(t), 0o600)); err != nil {
		t.Fatal(err)
	}

	c.launch(3)
	waitFor(t, "node 3 to say what to do", func() bool {
		st, err := control.GetStatus(t.Context(), data)
		return err == nil && strings.Contains(st.Health.Summary, "dfs keys trust FINGERPRINT")
	})
	if out, err := c.keys(3, "trust", c.keysOf(1).Authority); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c.awaitMembers(3, 3)
	if got := c.readFile(3, "file"); got != "kept\n" {
		t.Errorf("node 3 reads %q", got)
	}

	mount := c.Clients[0].Config
	command := exec.Command(binary, "mount", "--foreground", "-o", "timeout=3s", mount.Data, mount.Mount)
	out, err := command.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "use a new token") {
		t.Errorf("the client: %v\n%s", err, out)
	}
	if err := client.Enroll(t.Context(), c.clientToken(), client.Config{Config: mount}); err != nil {
		t.Fatal(err)
	}
	c.restart(4)
}

// blockKeys keeps node n from storing any step of a rotation, as a full disk would, until unblock is called.
func (c *cluster) blockKeys(n int) (unblock func()) {
	path := filepath.Join(c.Nodes[n-1].Config.Data, "keys", "ring.tmp")
	if err := os.MkdirAll(filepath.Join(path, "obstacle"), 0o700); err != nil {
		c.t.Fatal(err)
	}
	return func() {
		if err := os.RemoveAll(path); err != nil {
			c.t.Fatal(err)
		}
	}
}

// Node 3 returns during a rotation from which it is absent, and then the other nodes are lost. After a forced recovery,
// node 3 has its files, advises another rotation, and can do that and create tokens.
func TestKeysRotationLosesItsNodes(t *testing.T) {
	for name, inForce := range map[string]bool{"while prepared": false, "when in force": true} {
		t.Run(name, func(t *testing.T) {
			c := newSecure(t, noSettings)
			survivor := c.Nodes[2]
			c.shell(`echo kept >$0 && sync $0`, c.path(3, "file"))
			for _, n := range c.Nodes {
				waitFor(t, "a ring with all nodes", func() bool {
					return len(must((&datadir.Dir{Path: n.Config.Data}).LoadKeyState())(t).Ring.Witnesses()) == 3
				})
			}
			c.stop(3)
			c.awaitMembers(1, 2)
			unblock := c.blockKeys(2)
			var command sync.WaitGroup
			t.Cleanup(command.Wait)
			command.Go(func() { t.Log(c.keys(1, "rotate", "--absent", "3")) })
			waitFor(t, "the rotation to begin", func() bool { return c.keysOf(1).Preparing })
			c.restart(3)
			waitFor(t, "node 3 to know of the rotation", func() bool { return c.keysOf(3).Preparing })
			c.awaitLayout("node 3 to have all files", 3, func([]ids.NodeID) bool { return true })

			unblockSurvivor := c.blockKeys(3)
			if inForce {
				unblock()
				waitFor(t, "the new keys", func() bool { return c.keysOf(1).Generation == 2 })
			}
			c.kill(1, 2)
			command.Wait()
			c.stop(3)
			unblockSurvivor()
			recovery := exec.Command(binary, "node", "recover", "--data", survivor.Config.Data, "--lost", "1,2")
			if out, err := recovery.CombinedOutput(); err != nil {
				t.Fatalf("dfs node recover: %v\n%s", err, out)
			}
			c.restart(3)
			c.awaitMembers(3, 1) // restart does not wait for a node that it takes to lack a quorum

			waitFor(t, "the rotation to end", func() bool {
				k := c.keysOf(3)
				return k.Generation == 1 && !k.Unfinished()
			})
			if log := must(os.ReadFile(survivor.LogPath()))(t); !strings.Contains(string(log), "run dfs keys rotate") {
				t.Error("the log does not advise another rotation")
			}
			c.rotate(3)
			must(control.CreateToken.Call(t.Context(), survivor.Config.Data, control.TokenRequest{Lifetime: time.Hour}))(t)
			if got := c.readFile(3, "file"); got != "kept\n" {
				t.Errorf("node 3 reads %q", got)
			}
		})
	}
}
