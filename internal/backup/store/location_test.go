package store_test

import (
	"os"
	"strings"
	"testing"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// isolate hides the AWS settings of the user, and returns a function that writes a file in ~/.aws.
func isolate(t *testing.T) (write func(name, text string)) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	check(t, os.Mkdir(home+"/.aws", 0o700))
	return func(name, text string) { check(t, os.WriteFile(home+"/.aws/"+name, []byte(text), 0o600)) }
}

func TestParse(t *testing.T) {
	isolate(t)
	t.Chdir("/usr")
	for _, c := range []struct{ target, endpoint, wantTarget, wantEndpoint string }{
		{"s3://bucket", "", "s3://bucket", ""},
		{"S3://bucket/", "HTTP://Host:9000/", "s3://bucket", "http://host:9000"},
		{"s3://bucket//a//b@c:d/", "https://[::1]", "s3://bucket/a/b@c:d", "https://[::1]"},
		{"/mnt/a/../b/", "", "/mnt/b", ""},
		{"b", "", "/usr/b", ""},
		{"./a:b", "", "/usr/a:b", ""},
		{"file:///mnt/a%20b/", "", "/mnt/a b", ""},
	} {
		l, err := store.Parse(c.target, c.endpoint)
		if err != nil || l.Target != c.wantTarget || l.Endpoint != c.wantEndpoint || l.IsDir() != (l.Target[0] == '/') {
			t.Errorf("Parse(%q, %q) = %v, %v", c.target, c.endpoint, l, err)
		}
	}
	for _, c := range [][2]string{
		{""}, {"/"}, {"s3://"}, {"s3:bucket"}, {"s3:/bucket"}, {"s3://b"}, {"s3://host:9000/bucket"},
		{"s3://bucket/../x"}, {"gs://bucket"}, {"file://host/x"}, {"host:/x"}, {"/dir", "http://host"},
		{"s3://id:hunter2@bucket"}, {"s3://id:hunter2/more@bucket"}, {"https://id:hunter2@host/bucket"},
		{"s3://bucket", "https://id:hunter2@host"}, {"s3://bucket", "https://host/?key=hunter2"},
		{"s3://bucket", "host:9000"}, {"s3://bucket", "ftp://host"}, {"s3://bucket", "https://host/bucket"},
	} {
		_, err := store.Parse(c[0], c[1])
		if errs.KindOf(err) != errs.Invalid || hint.Of(err) == "" || strings.Contains(hint.Text(err), "hunter2") {
			t.Errorf("Parse(%q): %v", c, err)
		}
	}
}

func TestEndpointPrecedence(t *testing.T) {
	isolate(t)("config", "[default]\nendpoint_url = http://default\n[profile p]\nendpoint_url = http://p\n")
	want := func(given, endpoint string) {
		t.Helper()
		if l, err := store.Parse("s3://bucket", given); err != nil || l.Endpoint != endpoint {
			t.Fatalf("got %v, %v, want %s", l, err, endpoint)
		}
	}
	want("", "http://default")
	t.Setenv("AWS_PROFILE", "p")
	want("", "http://p")
	t.Setenv("AWS_ENDPOINT_URL", "http://all")
	want("", "http://all")
	t.Setenv("AWS_ENDPOINT_URL_S3", "http://s3")
	want("", "http://s3")
	want("http://given", "http://given")
	if l, err := store.Parse("/dir", ""); err != nil || l.Endpoint != "" {
		t.Fatal(l, err)
	}
}
