package bench

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime/pprof"
	"sync/atomic"

	"dfs/internal/fabric"
	"dfs/internal/fabric/tcp"
	"dfs/internal/fabric/verbs"
	"dfs/internal/leaf/ids"
)

// A worker is a process that hosts one member. It reads commands from its parent, one JSON value
// per line, and writes one reply for each:
//
//	join     connect to the other members; reply when all links are up
//	engine   like join, but start a complete engine; reply when it is serving
//	node     embed a node that creates or joins a cluster; reply with a token for the next one
//	prepare  set up the member for a case; reply when peers may write to it
//	go       measure and reply with the Measurement; keep serving the peers
//	end      tear down the case
//
// The worker exits when its input is closed.

// command is a request from the parent. Each field comment names the commands that use the field.
type command struct {
	Do      string
	Rank    ids.Rank
	Addrs   []string   // join, engine: addresses of all members, by rank
	Fabric  string     // join, node: tcp, tls or verbs
	Dir     string     // engine, node: directory for the data of all members
	Token   string     // node: empty for the first
	Raw     bool       // prepare: run the TCP baseline
	View    ids.ViewID // prepare: unique for each case
	Load    Load       // prepare
	Profile string     // go: file for the CPU profile; empty disables profiling
}

// reply is a worker's response to a command.
type reply struct {
	Addr  string // fabric and baseline addresses, space-separated; sent once at startup
	Token string
	Count Measurement
	Err   string
}

// worker is the state of a worker process.
type worker struct {
	rank     ids.Rank
	addrs    []string
	dir      string
	listener net.Listener
	raw      net.Listener // for the TCP baseline
	fab      fabric.Fabric
	linkUp   chan struct{}
	current  atomic.Pointer[member]
	baseline *tcpBaseline
	engine   *engine
	host     *objectHost
	load     Load // load for the engine's next measurement
}

// RunWorker is the main loop of a worker process. It executes commands from in and writes replies
// to out, until in reaches EOF.
func RunWorker(ctx context.Context, in io.Reader, out io.Writer) error {
	w := &worker{linkUp: make(chan struct{}, 64)}
	var err error
	if w.listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		return err
	}
	if w.raw, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		return err
	}
	enc := json.NewEncoder(out)
	if err := enc.Encode(&reply{Addr: w.listener.Addr().String() + " " + w.raw.Addr().String()}); err != nil {
		return err
	}
	defer w.close()
	commands := json.NewDecoder(in)
	for {
		var o command
		if err := commands.Decode(&o); err != nil {
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		var r reply
		if err := w.execute(ctx, o, &r); err != nil {
			r.Err = err.Error()
		}
		if err := enc.Encode(&r); err != nil {
			return err
		}
	}
}

func (w *worker) close() {
	if w.fab != nil {
		_ = w.fab.Close()
	}
	if w.engine != nil {
		_ = w.engine.close()
	}
	if w.host != nil {
		_ = w.host.node.Close()
	}
}

func (w *worker) execute(ctx context.Context, o command, r *reply) (err error) {
	switch o.Do {
	case "join":
		return w.join(ctx, o)
	case "engine":
		w.rank, w.addrs, w.dir = o.Rank, o.Addrs, o.Dir
		w.engine, err = startEngine(ctx, o.Dir, o.Rank, o.Addrs, w.listener)
		return err
	case "node":
		w.listener.Close() // the node takes its address
		if w.host, err = startObjectHost(ctx, o, w.listener.Addr().String()); err == nil {
			r.Token, err = w.host.node.Token(ctx)
		}
		return err
	case "prepare":
		if w.host != nil {
			return w.host.open(ctx, o.Load)
		}
		if o.Raw {
			w.baseline, err = newTCPBaseline(o.Load, w.rank, w.addrs, w.raw, w.dir)
			return err
		}
		if w.engine != nil {
			w.load = o.Load
			return nil
		}
		m, err := newMember(o.Load, w.rank, o.View, w.fab)
		if err != nil {
			return err
		}
		w.current.Store(m)
		return nil
	case "go":
		stop, err := profile(o.Profile)
		if err != nil {
			return err
		}
		defer stop()
		if w.baseline != nil {
			r.Count, err = w.baseline.measure()
			return err
		}
		if w.host != nil {
			r.Count, err = w.host.measure(ctx)
			return err
		}
		if w.engine != nil {
			r.Count, err = w.engine.measure(ctx, w.load)
			return err
		}
		m := w.current.Load()
		m.start()
		r.Count, err = m.measure()
		return err
	case "end":
		if w.baseline != nil {
			w.baseline.close()
			w.baseline = nil
		} else if m := w.current.Load(); m != nil {
			m.close()
		}
		return nil
	}
	return fmt.Errorf("unknown command %q", o.Do)
}

// join starts the fabric and waits until all peers are connected.
func (w *worker) join(ctx context.Context, o command) (err error) {
	w.rank, w.addrs = o.Rank, o.Addrs
	peers := map[ids.NodeID]string{}
	for r, addr := range o.Addrs {
		if ids.Rank(r) != o.Rank {
			peers[node(ids.Rank(r))], _ = splitAddr(addr)
		}
	}
	if err := w.connect(o.Fabric, tcp.Config{
		Self: node(o.Rank), Peers: peers, Listener: w.listener,
		Events: fabric.Events{
			Up: func(ids.NodeID) { w.linkUp <- struct{}{} },
			Wake: func() {
				if m := w.current.Load(); m != nil {
					m.bell.Ring()
				}
			},
			Drained: func() {
				if m := w.current.Load(); m != nil {
					m.tryStep()
				}
			},
		},
	}); err != nil {
		return err
	}
	for range peers {
		select {
		case <-w.linkUp:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// connect starts the RDMA fabric if name is "verbs", and otherwise the TCP fabric, which is encrypted
// if name is "tls".
func (w *worker) connect(name string, cfg tcp.Config) (err error) {
	if name == "tls" {
		if cfg.Secure, err = encryptLinks(); err != nil {
			return err
		}
	}
	if name == "verbs" {
		f, err := verbs.New(verbs.Config{TCP: cfg, Mode: verbs.Required})
		if err != nil {
			return err
		}
		w.fab = f
		f.Start()
		return nil
	}
	f, err := tcp.New(cfg)
	if err != nil {
		return err
	}
	w.fab = f
	f.Start()
	return nil
}

// encryptLinks returns a tcp.Config.Secure with the ciphers of a node. It authenticates no peer,
// which would add only to the cost of the handshake.
func encryptLinks() (func(context.Context, net.Conn, ids.NodeID) (net.Conn, error), error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	template := new(x509.Certificate)
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	config := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: private}},
		MinVersion:   tls.VersionTLS13, InsecureSkipVerify: true,
	}
	return func(ctx context.Context, nc net.Conn, peer ids.NodeID) (net.Conn, error) {
		secured := tls.Server(nc, config)
		if peer != 0 {
			secured = tls.Client(nc, config)
		}
		return secured, secured.HandshakeContext(ctx)
	}, err
}

// profile writes a CPU profile to the named file until stop is called. An empty name disables it.
func profile(name string) (stop func(), err error) {
	if name == "" {
		return func() {}, nil
	}
	f, err := os.Create(name)
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() { pprof.StopCPUProfile(); _ = f.Close() }, nil
}
