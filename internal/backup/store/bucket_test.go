package store_test

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/tests/storetest"
	"dfs/tests/testenv"
)

// These tests script the answers that a real server does not give on demand.

func setKeys(t *testing.T) {
	isolate(t)
	t.Setenv("AWS_ACCESS_KEY_ID", storetest.KeyID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", storetest.Secret)
	t.Setenv("AWS_REGION", "us-east-1")
}

func serve(t *testing.T, handler http.HandlerFunc) (url string) {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.URL
}

func scripted(t *testing.T, handler http.HandlerFunc) store.Store {
	return open(t, store.Location{Target: "s3://bucket", Endpoint: serve(t, handler)})
}

func refuse(w http.ResponseWriter, status int, code, message string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
}

func send(w http.ResponseWriter, data string) {
	w.Header().Set("Last-Modified", "Mon, 02 Jan 2006 15:04:05 GMT")
	io.WriteString(w, data)
}

func sendVersion(w http.ResponseWriter, id string) {
	fmt.Fprintf(w, "<ListVersionsResult><Version><Key>x</Key><VersionId>%s</VersionId><Size>1</Size></Version>"+
		"</ListVersionsResult>", id)
}

func read(t *testing.T, s store.Store) (string, error) {
	data, err := s.Read(t.Context(), store.Object{Name: "x"})
	return string(data), err
}

func TestErrorsOfServers(t *testing.T) {
	setKeys(t)
	t.Setenv("AWS_SESSION_TOKEN", "the/token")
	for _, c := range []struct {
		status int
		code   string
		want   errs.Kind
	}{
		{403, "InvalidAccessKeyId", errs.AccessDenied},
		{400, "ExpiredToken", errs.AccessDenied},
		{301, "PermanentRedirect", errs.Invalid},
		{507, "XMinioStorageFull", errs.NoSpace},
		{400, "XMinioAdminBucketQuotaExceeded", errs.NoSpace},
		{503, "SlowDown", errs.Unavailable},
		{400, "IncompleteBody", errs.Unavailable},
	} {
		t.Run(c.code, func(t *testing.T) {
			s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
				if r.Method != "HEAD" {
					refuse(w, c.status, c.code, fmt.Sprint(r.Header, storetest.Secret))
				}
			})
			for _, err := range wantFailure(t, s, c.want) {
				if strings.Contains(err.Error(), "the/token") {
					t.Error(err)
				}
			}
		})
	}
}

// MinIO has one error for a small object on a full disk, and another for a large object.
func TestS3ServerIsFull(t *testing.T) {
	disk := t.TempDir()
	if err := unix.Mount("test", disk, "tmpfs", 0, "size=16m"); err != nil {
		testenv.Unavailable(t, "cannot mount tmpfs: %v", err)
	}
	defer unix.Unmount(disk, unix.MNT_DETACH)
	testenv.NeedPrograms(t, string(storetest.MinIO))
	server, err := storetest.Start(t.Context(), storetest.MinIO, disk)
	check(t, err)
	defer server.Close()
	for _, variable := range server.Env() {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	l, err := server.MakeBucket(t.Context(), "full", storetest.BucketOptions{})
	check(t, err)
	var st unix.Statfs_t
	check(t, unix.Statfs(disk, &st))
	check(t, os.WriteFile(filepath.Join(disk, "filler"), make([]byte, int64(st.Bavail)*st.Bsize-64<<10), 0o600))
	s := open(t, l)
	for _, size := range []int{100 << 10, 4 << 20} {
		wantKind(t, s.Create(t.Context(), fmt.Sprint("d/", size), make([]byte, size), nil), errs.NoSpace)
	}
}

func TestServerDown(t *testing.T) {
	setKeys(t)
	l := store.Location{Target: "s3://bucket", Endpoint: "http://" + testenv.FreeAddress(t)}
	wantFailure(t, open(t, l), errs.Unavailable)
}

func TestServerHangs(t *testing.T) {
	setKeys(t)
	for _, afterHeader := range []bool{false, true} {
		s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
			if afterHeader && r.Method == "GET" {
				send(w, "<")
				w.(http.Flusher).Flush()
			}
			<-t.Context().Done()
		})
		store.SetSilence(s, 50*time.Millisecond)
		wantFailure(t, s, errs.Unavailable)
	}
}

func TestSlowIsNotHung(t *testing.T) {
	const patience = time.Second
	setKeys(t)
	s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		if r.Method == "GET" {
			w.Header().Set("Content-Length", "30")
		}
		for i := 0; r.Method == "GET" && i < 30; i++ {
			send(w, "x")
			w.(http.Flusher).Flush()
			time.Sleep(patience / 20)
		}
	})
	store.SetSilence(s, patience)
	created := make(chan error, 1)
	go func() {
		created <- s.Create(t.Context(), "x", []byte("x"), func(context.Context, int) error {
			time.Sleep(patience * 3 / 2)
			return nil
		})
	}()
	_, err := read(t, s)
	check(t, errors.Join(err, <-created))
}

func TestUploadIsRepeatedWhole(t *testing.T) {
	setKeys(t)
	data := bytes.Repeat([]byte("0123456789"), 200_000)
	var puts atomic.Int32
	s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method != "PUT" {
			return
		}
		if puts.Add(1) == 1 {
			refuse(w, 503, "SlowDown", "") // while the body is still being sent
			return
		}
		body, _ := io.ReadAll(r.Body)
		sum := md5.Sum(data)
		if !bytes.Equal(body, data) || r.Header.Get("If-None-Match") != "*" ||
			r.Header.Get("Content-MD5") != base64.StdEncoding.EncodeToString(sum[:]) ||
			!strings.Contains(r.Header.Get("Authorization"), "content-md5") {
			t.Errorf("got %d bytes with %v", len(body), r.Header)
		}
	})
	check(t, store.WithPatience(s, time.Minute).Create(t.Context(), "x", data, nil))
	if puts.Load() != 2 {
		t.Fatalf("%d uploads, want 2", puts.Load())
	}
}

func TestLengthOfResponses(t *testing.T) {
	setKeys(t)
	for length, want := range map[int]errs.Kind{1: errs.OK, 2: errs.Unavailable, store.MaxSize + 1: errs.TooLarge} {
		_, err := read(t, scripted(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", fmt.Sprint(length))
			send(w, "x")
		}))
		wantKind(t, err, want)
	}
}

// A proxy answers with a page of its own, the status 200 and the headers of an object. That is no damaged object.
func TestPageOfProxy(t *testing.T) {
	setKeys(t)
	s := scripted(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "13")
		send(w, "<html></html>")
	})
	_, err := s.Read(t.Context(), store.Object{Name: "a", Size: 4096})
	wantKind(t, err, errs.Unavailable)
}

// The policy allows no requests that name a version, and perhaps no listing of versions.
func TestPolicyWithoutVersions(t *testing.T) {
	setKeys(t)
	for _, c := range []struct {
		listed, current string // the version in a listing, if that is allowed, and in the response to a GET
		deletion        errs.Kind
	}{{"", "", errs.OK}, {"null", "", errs.OK}, {"", "v1", errs.AccessDenied}} {
		var deleted atomic.Bool
		s := scripted(t, func(w http.ResponseWriter, r *http.Request) {
			switch query := r.URL.Query(); {
			case query.Has("versions") && c.listed != "":
				sendVersion(w, c.listed)
			case query.Has("versions") || query.Has("versionId"):
				refuse(w, 403, "AccessDenied", "Access Denied")
			case query.Has("list-type"):
				send(w, "<ListBucketResult><Contents><Key>x</Key><Size>1</Size></Contents></ListBucketResult>")
			case r.Method == "DELETE":
				deleted.Store(true)
				w.WriteHeader(204)
			default:
				w.Header().Set("X-Amz-Version-Id", c.current)
				send(w, "x")
			}
		})
		create(t, s, "x")
		wantObjects(t, s, "", "x")
		wantDirs(t, s)
		wantKind(t, s.Delete(t.Context(), "x"), c.deletion)
		if deleted.Load() != (c.deletion == errs.OK) {
			t.Errorf("%+v: plain DELETE sent: %v", c, deleted.Load())
		}
	}
}

func TestLockIsToldFromDenial(t *testing.T) {
	setKeys(t)
	for _, c := range []struct {
		message, header, value string
		locked                 bool
	}{
		{"Access Denied because object protected by object lock.", "", "", true},
		{"Access Denied.", "Retain-Until-Date", "2999-01-01T00:00:00.000Z", true},
		{"Access Denied.", "Legal-Hold", "ON", true},
		{"Access Denied.", "Retain-Until-Date", "2001-01-01T00:00:00.000Z", false},
	} {
		err := scripted(t, func(w http.ResponseWriter, r *http.Request) {
			switch r.Method {
			case "GET":
				sendVersion(w, "v1")
			case "HEAD":
				w.Header().Set("X-Amz-Object-Lock-"+c.header, c.value)
				send(w, "")
			default:
				refuse(w, 403, "AccessDenied", c.message)
			}
		}).Delete(t.Context(), "x")
		if errors.Is(err, store.ErrLocked) != c.locked || errors.Is(err, errs.AccessDenied) == c.locked {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// echoSigner answers with the key ID and the region of a request, and refuses the key "revoked".
func echoSigner(w http.ResponseWriter, r *http.Request) {
	_, scope, _ := strings.Cut(r.Header.Get("Authorization"), "Credential=")
	switch parts := strings.Split(scope, "/"); {
	case r.URL.Query().Has("location"):
		send(w, "<LocationConstraint>asked</LocationConstraint>")
	case len(parts) < 3:
		send(w, "anonymous")
	case parts[0] == "revoked":
		refuse(w, 403, "InvalidAccessKeyId", "")
	default:
		send(w, parts[0]+" "+parts[2])
	}
}

func wantSigner(t *testing.T, s store.Store, want string) {
	t.Helper()
	if got, err := read(t, s); err != nil || got != want {
		t.Fatalf("signed by %q, %v, want %q", got, err, want)
	}
}

func profile(section, id string) string {
	return fmt.Sprintf("[%s]\naws_access_key_id = %s\naws_secret_access_key = %s\n", section, id, storetest.Secret)
}

func TestCredentialsChange(t *testing.T) {
	write := isolate(t)
	s := scripted(t, echoSigner)
	wantFailure(t, s, errs.AccessDenied)
	for _, line := range []string{storetest.Secret, "aws_access_key_id = " + storetest.KeyID} {
		write("credentials", "[default]\n"+line)
		wantFailure(t, s, errs.AccessDenied)
	}
	write("credentials", profile("default", "revoked"))
	wantFailure(t, s, errs.AccessDenied)
	write("credentials", profile("default", "first"))
	wantSigner(t, s, "first asked")
	write("credentials", profile("default", "second"))
	write("config", "[default]\nregion = configured\ns3 =\n  addressing_style = path\n")
	store.AgeSettings(s)
	wantSigner(t, s, "second configured")
}

func TestSourcesOfCredentials(t *testing.T) {
	write := isolate(t)
	const keys = `{"Code": "Success", "AccessKeyId": %q, "SecretAccessKey": "s", "Expiration": "2999-01-01T00:00:00Z"}`
	issuer := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/") || r.Method == "PUT" {
			send(w, "instance")
		} else {
			fmt.Fprintf(w, keys, r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:])
		}
	})
	l := scripted(t, echoSigner).Location()
	t.Setenv("AWS_DEFAULT_REGION", "r")
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", issuer)
	wantFailure(t, open(t, l), errs.AccessDenied)

	// Each source takes precedence over those before it.
	t.Setenv("AWS_EC2_METADATA_DISABLED", "")
	wantSigner(t, open(t, l), "instance r")
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", issuer+"/container")
	wantSigner(t, open(t, l), "container r")
	t.Setenv("AWS_PROFILE", "p")
	wantFailure(t, open(t, l), errs.AccessDenied)
	write("config", "[profile p]\nrole_arn = arn\nsource_profile = default\n")
	wantFailure(t, open(t, l), errs.AccessDenied)
	write("keys", fmt.Sprintf(keys, "process"))
	write("config", "[profile p]\ncredential_process = cat "+os.Getenv("HOME")+"/.aws/keys\n")
	wantSigner(t, open(t, l), "process r")
	write("credentials", profile("default", "other")+profile("p", "file"))
	wantSigner(t, open(t, l), "file r")
	t.Setenv("AWS_ACCESS_KEY_ID", "environment")
	wantFailure(t, open(t, l), errs.AccessDenied)
	t.Setenv("AWS_SECRET_ACCESS_KEY", "s")
	wantSigner(t, open(t, l), "environment r")
}

func TestCABundle(t *testing.T) {
	setKeys(t)
	server := httptest.NewUnstartedServer(http.HandlerFunc(echoSigner))
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.StartTLS()
	defer server.Close()
	s := open(t, store.Location{Target: "s3://bucket", Endpoint: server.URL})
	_, err := read(t, s)
	if !strings.Contains(hint.Of(err), "AWS_CA_BUNDLE") {
		t.Fatalf("got %v, want a hint at the bundle", err)
	}
	file := t.TempDir() + "/ca.pem"
	bundle := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	check(t, os.WriteFile(file, bundle, 0o600))
	t.Setenv("AWS_CA_BUNDLE", file)
	wantSigner(t, s, storetest.KeyID+" us-east-1")
}
