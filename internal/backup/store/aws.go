package store

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

const credentialsHint = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put the keys in ~/.aws/credentials"

// settings is what the environment and the AWS files say about how to talk to S3.
type settings struct {
	keys   credentials.Value
	region string // empty to ask the server
	roots  string // certificates in PEM that replace the system's, or empty
}

// loadSettings reads the current settings. It may block in the filesystem or in a credential_process.
func loadSettings(ctx context.Context) (s settings, err error) {
	config, err := readProfile(configFile())
	if err != nil {
		return s, err
	}
	s.region = cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"), config["region"])
	if file := cmp.Or(os.Getenv("AWS_CA_BUNDLE"), config["ca_bundle"]); file != "" {
		pem, err := os.ReadFile(file)
		if err == nil && len(pem) == 0 {
			err = errs.New(errs.Invalid, "%s is empty", file)
		}
		if err != nil {
			return s, hint.Add(errs.Wrap(errs.Invalid, err, "read the CA bundle"), caHint)
		}
		s.roots = string(pem)
	}
	transport, err := newTransport(s.roots)
	if err != nil {
		return s, err
	}
	defer transport.CloseIdleConnections()
	if s.keys, err = findKeys(ctx, transport, s.region); err != nil {
		return s, errs.Wrap(errs.AccessDenied, err, "find credentials")
	}
	return s, nil
}

// findKeys returns the keys of the first source that is configured. If that source fails, findKeys
// tries no further source, whose keys could belong to another account.
func findKeys(ctx context.Context, transport *http.Transport, region string) (credentials.Value, error) {
	retrieve := func(p credentials.Provider, timeout time.Duration) (credentials.Value, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		keys, err := p.RetrieveWithCredContext(
			&credentials.CredContext{Context: ctx, Client: &http.Client{Transport: transport}})
		if err == nil && (keys.AccessKeyID == "" || keys.SecretAccessKey == "") {
			err = errors.New("the key ID or the secret key is missing")
		}
		return keys, err
	}
	from := func(source string, p credentials.Provider) (credentials.Value, error) {
		keys, err := retrieve(p, 10*time.Second)
		if ini.IsErrDelimiterNotFound(err) { // the error quotes the line, which may be the secret key
			err = errors.New("the file has a line without an equals sign")
		}
		if err != nil {
			return keys, hint.Add(errs.New(errs.AccessDenied, "%s: %v", source, err), credentialsHint)
		}
		return keys, nil
	}
	var none credentials.Value

	if os.Getenv("AWS_ACCESS_KEY_ID") != "" || os.Getenv("AWS_SECRET_ACCESS_KEY") != "" {
		return from("environment", &credentials.EnvAWS{})
	}
	if os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "" {
		return from("web identity", &credentials.IAM{Region: region})
	}
	var keyFile string
	var defined bool
	for _, file := range []string{configFile(), credentialsFile()} { // if both files have keys, the credentials file wins
		p, err := readProfile(file)
		if err != nil {
			return none, err
		}
		if p["role_arn"] != "" {
			return none, hint.Add(errs.New(errs.NotSupported, "%s: role_arn is not supported", file),
				"use a profile with: credential_process = aws configure export-credentials --profile %s",
				hint.Quote(profileName()))
		}
		if p["aws_access_key_id"] != "" || p["aws_secret_access_key"] != "" ||
			p["credential_process"] != "" || p["sso_role_name"] != "" {
			keyFile = file
		}
		defined = defined || p != nil
	}
	if keyFile != "" {
		return from(keyFile, &credentials.FileAWSCredentials{Filename: keyFile, Profile: profileName()})
	}
	if !defined && profileName() != "default" {
		return none, hint.Add(errs.New(errs.NotFound, "there is no AWS profile %q", profileName()),
			"correct AWS_PROFILE, or add the profile to %s", credentialsFile())
	}

	transport.Proxy = nil // the remaining sources have link-local addresses, which a proxy cannot reach
	if os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") != "" ||
		os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI") != "" {
		return from("container", &credentials.IAM{})
	}
	if !strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true") {
		// Outside of EC2 nothing answers at this address. So wait only briefly, and report missing
		// credentials instead of the timeout.
		endpoint := strings.TrimSuffix(os.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")
		if keys, err := retrieve(&credentials.IAM{Endpoint: endpoint}, 2*time.Second); err == nil {
			return keys, nil
		}
	}
	return none, hint.Add(
		errs.New(errs.AccessDenied, "none in the environment, in %s or in an instance role", credentialsFile()),
		"set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put the keys in %s", credentialsFile())
}

func profileName() string     { return cmp.Or(os.Getenv("AWS_PROFILE"), "default") }
func configFile() string      { return awsFile("AWS_CONFIG_FILE", "config") }
func credentialsFile() string { return awsFile("AWS_SHARED_CREDENTIALS_FILE", "credentials") }

func awsFile(variable, name string) string {
	if file := os.Getenv(variable); file != "" {
		return file
	}
	home := os.Getenv("HOME")
	if home == "" { // as in a systemd service without User=
		if u, err := user.Current(); err == nil {
			home = u.HomeDir
		}
	}
	return filepath.Join(cmp.Or(home, "/"), ".aws", name)
}

// readProfile returns the current profile's section of an AWS file, or nil if either is missing.
func readProfile(file string) (map[string]string, error) {
	text, err := os.ReadFile(file)
	if absent(err) {
		return nil, nil
	} else if err != nil {
		return nil, hint.Add(errs.Wrap(errs.AccessDenied, err, "read the AWS profile"),
			"make %s readable for user %d", hint.Quote(file), os.Getuid())
	}
	sections, err := ini.LoadSources(ini.LoadOptions{AllowNestedValues: true}, text)
	if err != nil {
		// The parser's error quotes the line, which may have a secret.
		return nil, hint.Add(errs.New(errs.Invalid, "%s is malformed", file),
			"each line must be [PROFILE] or KEY = VALUE")
	}
	for _, name := range []string{profileName(), "profile " + profileName()} {
		if section, err := sections.GetSection(name); err == nil {
			return section.KeysHash(), nil
		}
	}
	return nil, nil
}
