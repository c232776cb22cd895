package service

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"

	"golang.org/x/sys/unix"
)

// TLSFiles names files in PEM format. A copy reads them again when they have changed, so that a
// renewed certificate needs no restart.
type TLSFiles struct {
	Cert, Key string
	ClientCA  string // unless it is "", clients need a certificate that one of these authorities has signed
}

// A terminator ends the TLS sessions of a copy's clients. The stream carries the plain text, because
// the keys of a session are known to one copy only.
type terminator struct {
	files   TLSFiles
	mariadb bool // the sessions begin inside MariaDB's protocol
	timeout time.Duration
	log     *slog.Logger

	mu      sync.Mutex
	config  *tls.Config
	version string // of the files from which config comes
}

// newTerminator returns nil if clients do not use TLS.
func newTerminator(cfg *Config, profile string) (*terminator, error) {
	if cfg.TLS.Cert == "" {
		return nil, nil
	}
	t := &terminator{files: cfg.TLS, mariadb: profile == "mariadb", timeout: cfg.Timeout, log: cfg.Logger}
	if _, err := t.load(); err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "cannot use the files for TLS")
	}
	return t, nil
}

// load returns the current configuration. If the files have changed and are not valid, as when only
// one has been replaced yet, it returns the previous one with an error.
func (t *terminator) load() (*tls.Config, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	version := "files"
	for _, path := range []string{t.files.Cert, t.files.Key, t.files.ClientCA} {
		var s unix.Stat_t
		unix.Stat(path, &s)
		version += fmt.Sprint(s.Ino, s.Size, s.Ctim)
	}
	if version == t.version {
		return t.config, nil
	}
	t.version = version
	certificate, err := tls.LoadX509KeyPair(t.files.Cert, t.files.Key)
	if err != nil {
		return t.config, err
	}
	config := &tls.Config{Certificates: []tls.Certificate{certificate}}
	if t.files.ClientCA != "" {
		text, err := os.ReadFile(t.files.ClientCA)
		config.ClientAuth = tls.RequireAndVerifyClientCert
		config.ClientCAs = x509.NewCertPool()
		if !config.ClientCAs.AppendCertsFromPEM(text) {
			return t.config, cmp.Or(err, fmt.Errorf("%s has no certificate", t.files.ClientCA))
		}
	}
	t.config = config
	return config, nil
}

// A proxy stands between a client that uses TLS and the front, to which it looks like a plain client.
type proxy struct {
	*terminator
	client   net.Conn
	front    *net.UnixConn
	finished atomic.Bool // the front has closed its side
}

// accept takes over a client's socket, and returns the front's socket instead.
func (t *terminator) accept(fd int) (*proxy, int, error) {
	client, err := adopt(fd)
	if err != nil {
		return nil, -1, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		var front net.Conn
		if front, err = adopt(pair[1]); err == nil {
			return &proxy{terminator: t, client: client, front: front.(*net.UnixConn)}, pair[0], nil
		}
		unix.Close(pair[0])
	}
	client.Close()
	t.log.Warn("cannot accept a client", "error", err)
	return nil, -1, err
}

func adopt(fd int) (net.Conn, error) {
	f := os.NewFile(uintptr(fd), "socket")
	defer f.Close()
	return net.FileConn(f)
}

// finish limits how long the proxy waits for its client from now on. p may be nil.
func (p *proxy) finish() {
	if p != nil {
		p.finished.Store(true)
		p.client.SetWriteDeadline(time.Now().Add(p.timeout))
	}
}

// run passes data in both directions, and the end of each direction (SV5).
func (p *proxy) run() {
	defer p.front.Close()
	defer p.client.Close()
	session, err := p.handshake()
	if err != nil {
		if !errors.Is(err, io.EOF) { // a load balancer's probe
			p.log.Warn("refusing a client: no TLS session", "client", p.client.RemoteAddr().String(), "error", err)
		}
		return
	}
	var input sync.WaitGroup
	defer input.Wait()
	input.Go(func() {
		if p.mariadb {
			renumber(p.front, session, -1)
		}
		io.Copy(p.front, session)
		p.front.CloseWrite()
		io.Copy(io.Discard, session) // unread input would reset the connection
	})
	if p.mariadb {
		renumber(session, p.front, +1)
	}
	for buffer := make([]byte, keepBuffer); err == nil; {
		var n int
		n, _ = p.front.Read(buffer)
		if n == 0 {
			break
		}
		if p.finished.Load() {
			p.finish()
		}
		_, err = session.Write(buffer[:n])
	}
	p.front.Close()
	if err == nil && session.CloseWrite() == nil {
		p.client.(*net.TCPConn).CloseWrite()
	}
	p.client.SetReadDeadline(time.Now().Add(lingerTime))
}

func (p *proxy) handshake() (*tls.Conn, error) {
	config, err := p.load()
	if err != nil {
		p.log.Warn("keeping the previous certificate", "error", err)
	}
	p.client.SetDeadline(time.Now().Add(p.timeout))
	if p.mariadb {
		if err := offerTLS(p.client, p.front); err != nil {
			return nil, err
		}
	}
	session := tls.Server(p.client, config)
	err = session.Handshake()
	p.client.SetDeadline(time.Time{})
	return session, err
}
