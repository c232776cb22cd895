package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// classPath names the server of Debian's package, and a logger for it.
const classPath = "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar"

// settings are those of Debian's zoo.cfg, with forceSync spelled out. The connections have no TLS.
const settings = `tickTime=2000
initLimit=10
syncLimit=5
forceSync=yes
admin.enableServer=false
clientPortAddress=127.0.0.1
`

// An ensemble is a set of ZooKeeper servers.
type ensemble struct {
	servers   []*exec.Cmd
	addresses []string // for clients
}

// startEnsemble starts n servers with their data below dir, and waits until all of them serve.
func startEnsemble(ctx context.Context, dir string, n int) (*ensemble, error) {
	if _, err := os.Stat(filepath.SplitList(classPath)[0]); err != nil {
		return nil, fmt.Errorf("install Debian's package zookeeper: %w", err)
	}
	ports, err := freePorts(3 * n)
	if err != nil {
		return nil, err
	}
	config := settings
	for i := range n {
		config += fmt.Sprintf("server.%d=127.0.0.1:%d:%d\n", i+1, ports[n+i], ports[2*n+i])
	}
	e := new(ensemble)
	for i := 0; i < n && err == nil; i++ {
		err = e.start(filepath.Join(dir, fmt.Sprint("zookeeper", i+1)), config, ports[i])
	}
	for i := 0; i < n && err == nil; i++ {
		err = awaitServing(ctx, e.addresses[i])
	}
	if err != nil {
		e.stop()
		return nil, err
	}
	return e, nil
}

// start adds a server.
func (e *ensemble) start(dir, config string, port int) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	config += fmt.Sprintf("dataDir=%s\nclientPort=%d\n", dir, port)
	for name, text := range map[string]string{"zoo.cfg": config, "myid": strconv.Itoa(len(e.servers) + 1)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return err
		}
	}
	server := exec.Command("java", "-Xms1g", "-Xmx1g", "-XX:+UseParallelGC", "-cp", classPath,
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
		"org.apache.zookeeper.server.quorum.QuorumPeerMain", filepath.Join(dir, "zoo.cfg"))
	server.Stderr = os.Stderr
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		return err
	}
	e.servers = append(e.servers, server)
	e.addresses = append(e.addresses, fmt.Sprint("127.0.0.1:", port))
	return nil
}

func (e *ensemble) stop() {
	for _, server := range e.servers {
		server.Process.Kill()
	}
	for _, server := range e.servers {
		server.Wait()
	}
}

// awaitServing waits until a server is the leader or a follower.
func awaitServing(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			continue
		}
		conn.SetDeadline(time.Now().Add(time.Second))
		io.WriteString(conn, "srvr")
		status, _ := io.ReadAll(conn)
		conn.Close()
		if strings.Contains(string(status), "Mode: ") {
			return nil
		}
	}
	return fmt.Errorf("waiting for ZooKeeper at %s: %w", address, ctx.Err())
}

// freePorts returns n different ports on which nothing listens.
func freePorts(n int) (ports []int, err error) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		ports = append(ports, l.Addr().(*net.TCPAddr).Port)
	}
	return ports, nil
}
