package storetest

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"golang.org/x/sys/unix"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/tasks"
	"dfs/tests/testenv"
)

// A Program is the command of an S3 server.
type Program string

const (
	MinIO     Program = "minio"
	SeaweedFS Program = "weed" // takes many seconds to start
)

// The credentials of every Server.
const (
	KeyID  = "storetest-key-id"
	Secret = "storetest-secret-key"
)

// BucketOptions say what a bucket keeps. The zero value keeps no versions.
type BucketOptions struct {
	Versions bool
	LockDays uint // if not 0, it keeps versions, and locks each in compliance mode for this many days
}

// A Server is a process that serves S3. Its methods are not safe for concurrent use.
type Server struct {
	Endpoint string        // its URL, which a restart does not change
	Client   *minio.Client // has all rights, to do what a Store would not

	program Program
	dir     string
	args    []string
	release []func() // of its ports and sockets
	process *exec.Cmd
	exited  chan struct{}
}

// New starts a server with one bucket for a test, and sets the variables of Env, so the test cannot be
// parallel. It returns a Location in that bucket.
func New(t testing.TB, program Program, options BucketOptions) (*Server, store.Location) {
	t.Helper()
	testenv.NeedPrograms(t, string(program))
	s, err := Start(t.Context(), program, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	for _, variable := range s.Env() {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	l, err := s.MakeBucket(t.Context(), "backups", options)
	if err != nil {
		t.Fatal(err)
	}
	return s, l
}

// Start returns a server that keeps its data and its log in dir, once it accepts writes. The caller must Close
// it and remove dir.
func Start(ctx context.Context, program Program, dir string) (_ *Server, err error) {
	s := &Server{program: program, dir: dir}
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	data := filepath.Join(dir, "data")
	if err := os.MkdirAll(data, 0o700); err != nil {
		return nil, err
	}
	var listeners []string // the flags for its addresses, with that for S3 first
	switch program {
	case MinIO:
		s.args = []string{"server", data, "--quiet", "--certs-dir", filepath.Join(dir, "certs")}
		listeners = []string{"--address"}
	case SeaweedFS:
		s.args = []string{"-logtostderr", "server", "-dir", data, "-ip", "127.0.0.1", "-ip.bind", "127.0.0.1", "-s3",
			"-s3.port.iceberg", "0", "-master.volumeSizeLimitMB", "1024", "-volume.max", "200",
			"-filer.localSocket", "filer.sock", "-s3.localSocket", "s3.sock"}
		for _, part := range []string{"-s3", "-master", "-volume", "-filer"} {
			listeners = append(listeners, part+".port", part+".port.grpc")
		}
	default:
		return nil, fmt.Errorf("%q is not a known S3 server", program)
	}
	for i, flag := range listeners {
		address, release, err := testenv.ReserveAddress()
		if err != nil {
			return nil, err
		}
		if i == 0 {
			s.Endpoint = "http://" + address
		}
		if program == SeaweedFS {
			_, address, _ = net.SplitHostPort(address)
			// It makes a socket beside each gRPC port, at a path that no flag changes.
			socket := fmt.Sprintf("/tmp/seaweedfs%s-grpc-%s.sock", strings.TrimSuffix(flag, ".port.grpc"), address)
			s.release = append(s.release, func() { os.Remove(socket) })
		}
		s.release = append(s.release, release)
		s.args = append(s.args, flag, address)
	}
	s.Client, err = minio.New(strings.TrimPrefix(s.Endpoint, "http://"),
		&minio.Options{Creds: credentials.NewStaticV4(KeyID, Secret, ""), Region: "us-east-1", MaxRetries: 1})
	if err != nil {
		return nil, err
	}
	if err := s.Restart(ctx); err != nil {
		return nil, err
	}
	return s, nil
}

// Env returns the variables, as NAME=VALUE, that give a process access to the server and keep it from the
// user's own AWS settings.
func (s *Server) Env() []string {
	return []string{
		"AWS_ACCESS_KEY_ID=" + KeyID, "AWS_SECRET_ACCESS_KEY=" + Secret, "AWS_SESSION_TOKEN=",
		"AWS_ENDPOINT_URL_S3=" + s.Endpoint, "AWS_REGION=us-east-1", "AWS_PROFILE=", "AWS_CA_BUNDLE=",
		"AWS_CONFIG_FILE=" + os.DevNull, "AWS_SHARED_CREDENTIALS_FILE=" + os.DevNull,
		"AWS_EC2_METADATA_DISABLED=true",
	}
}

// MakeBucket creates a bucket, and returns the Location s3://NAME/dfs.
func (s *Server) MakeBucket(ctx context.Context, name string, options BucketOptions) (store.Location, error) {
	err := s.Client.MakeBucket(ctx, name, minio.MakeBucketOptions{ObjectLocking: options.LockDays > 0})
	if err == nil && options.LockDays > 0 {
		err = s.Client.SetObjectLockConfig(ctx, name, new(minio.Compliance), &options.LockDays, new(minio.Days))
	} else if err == nil && options.Versions {
		err = s.Client.EnableVersioning(ctx, name)
	}
	if err != nil {
		return store.Location{}, fmt.Errorf("make the bucket %s: %w", name, err)
	}
	return store.Location{Target: "s3://" + name + "/dfs", Endpoint: s.Endpoint}, nil
}

// Restart stops the server if it runs, starts it with the same data, and waits until it accepts writes.
func (s *Server) Restart(ctx context.Context) error {
	s.Stop()
	log, err := os.Create(filepath.Join(s.dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	process := exec.Command(string(s.program), s.args...)
	process.Dir, process.Stdout, process.Stderr = s.dir, log, log
	process.Env = []string{
		"HOME=" + s.dir, "TMPDIR=" + s.dir, "PATH=" + os.Getenv("PATH"),
		"AWS_ACCESS_KEY_ID=" + KeyID, "AWS_SECRET_ACCESS_KEY=" + Secret,
		"MINIO_ROOT_USER=" + KeyID, "MINIO_ROOT_PASSWORD=" + Secret, "MINIO_UPDATE=off", "MINIO_BROWSER=off",
	}
	process.SysProcAttr = &unix.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if err := process.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	s.process, s.exited = process, exited
	go func() {
		process.Wait()
		close(exited)
	}()

	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for {
		if err = s.probe(ctx); err == nil {
			return nil
		}
		if tasks.Closed(exited) || !tasks.Sleep(ctx, 20*time.Millisecond) {
			s.Stop()
			output, _ := os.ReadFile(log.Name())
			return fmt.Errorf("%s did not start: %w\n%s", s.program, err, output[max(0, len(output)-4096):])
		}
	}
}

// probe writes an object, because SeaweedFS answers long before it can store one.
func (s *Server) probe(ctx context.Context) error {
	const bucket = "storetest-probe"
	exists, err := s.Client.BucketExists(ctx, bucket)
	if err == nil && !exists {
		err = s.Client.MakeBucket(ctx, bucket, minio.MakeBucketOptions{})
	}
	if err == nil {
		_, err = s.Client.PutObject(ctx, bucket, "probe", strings.NewReader("probe"), 5, minio.PutObjectOptions{})
	}
	return err
}

// Stop kills the server, so that connections are refused.
func (s *Server) Stop() {
	if s.process != nil {
		s.process.Process.Kill()
		<-s.exited
		s.process = nil
	}
}

// Freeze suspends a running server, so that connections are accepted and never answered, until Thaw.
func (s *Server) Freeze() error {
	if err := s.process.Process.Signal(unix.SIGSTOP); err != nil {
		return err
	}
	// The signal takes a moment to reach all threads.
	return unix.Waitid(unix.P_PID, s.process.Process.Pid, new(unix.Siginfo), unix.WSTOPPED, nil)
}

// Thaw lets a frozen server continue.
func (s *Server) Thaw() error { return s.process.Process.Signal(unix.SIGCONT) }

// Close stops the server for good.
func (s *Server) Close() {
	s.Stop()
	for _, release := range s.release {
		release()
	}
}
