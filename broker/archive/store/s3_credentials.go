package store

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"

	"chronik.dev/chronik/internal/textfile"
)

// getenv returns a variable without the newline that a Kubernetes Secret made with echo ends in.
func getenv(name string) string { return strings.TrimSpace(os.Getenv(name)) }

// findCredentials returns static keys. It asks the instance metadata service or STS only if the URL says so.
func findCredentials(l Location, o Options) (*credentials.Credentials, error) {
	if l.Credentials == "role" {
		return credentials.New(&credentials.IAM{Client: &http.Client{Timeout: o.Timeout}}), nil
	}
	files := credentialsFiles{l.Credentials}
	if l.Credentials == "" {
		id, secret := getenv("AWS_ACCESS_KEY_ID"), getenv("AWS_SECRET_ACCESS_KEY")
		if id != "" && secret != "" {
			return credentials.NewStaticV4(id, secret, getenv("AWS_SESSION_TOKEN")), nil
		}
		if files = sharedFiles(); len(files) == 0 || id != "" || secret != "" {
			return nil, describe(fs.ErrPermission, "there are no keys for S3; %s", howToSetKeys)
		}
	}
	_, err := files.Retrieve()
	return credentials.New(files), err
}

// sharedFiles returns those files of the AWS tools that exist, in the order of their precedence.
func sharedFiles() (files credentialsFiles) {
	home, _ := os.UserHomeDir() // without a home directory, the files are not found
	for _, file := range []string{
		cmp.Or(getenv("AWS_SHARED_CREDENTIALS_FILE"), "~/.aws/credentials"),
		cmp.Or(getenv("AWS_CONFIG_FILE"), "~/.aws/config"),
	} {
		if rest, ok := strings.CutPrefix(file, "~/"); ok {
			file = filepath.Join(home+"/", rest)
		}
		if _, err := os.Stat(file); err == nil {
			files = append(files, file)
		}
	}
	return files
}

// credentialsFiles provides the static keys of the first AWS credentials or configuration file that has any. It reads
// the files for every request, so that keys can be rotated without a restart. The client's own provider would also run
// programs and call single sign-on.
type credentialsFiles []string

func (f credentialsFiles) IsExpired() bool { return true }

func (f credentialsFiles) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return f.Retrieve()
}

// indirectKeys are the settings with which the AWS tools get their keys from elsewhere.
var indirectKeys = []string{"role_arn", "credential_process", "sso_session", "sso_start_url"}

func (f credentialsFiles) Retrieve() (credentials.Value, error) {
	name := cmp.Or(getenv("AWS_PROFILE"), getenv("AWS_DEFAULT_PROFILE"), "default")
	advice := "set AWS_PROFILE for another section"
	for _, file := range f {
		profile, err := readProfile(file, name)
		if err != nil {
			return credentials.Value{}, err
		}
		v := credentials.Value{
			AccessKeyID: profile["aws_access_key_id"], SecretAccessKey: profile["aws_secret_access_key"],
			SessionToken: cmp.Or(profile["aws_session_token"], profile["aws_security_token"]),
			SignerType:   credentials.SignatureV4,
		}
		if v.AccessKeyID != "" && v.SecretAccessKey != "" {
			return v, nil
		} else if v.AccessKeyID != "" || v.SecretAccessKey != "" {
			// The next file would provide the keys of another identity.
			f = credentialsFiles{file}
			break
		}
		if i := slices.IndexFunc(indirectKeys, func(key string) bool { return profile[key] != "" }); i >= 0 {
			advice = indirectKeys[i] + " is not supported, so get keys with `aws configure export-credentials`, " +
				"or add credentials=role to the URL"
		}
	}
	return credentials.Value{}, fmt.Errorf("%s needs a section [%s] with aws_access_key_id and aws_secret_access_key; %s",
		strings.Join(f, " or "), name, advice)
}

// readProfile returns the settings of a profile, with their names in lower case.
func readProfile(file, name string) (map[string]string, error) {
	text, err := readText(file)
	if err != nil {
		return nil, fmt.Errorf("read the credentials file: %w", err)
	}
	// The secret of a server other than Amazon's can contain #, ; and a final backslash.
	parsed, err := ini.LoadSources(
		ini.LoadOptions{InsensitiveKeys: true, SpaceBeforeInlineComment: true, IgnoreContinuation: true}, []byte(text))
	if err != nil {
		// The error is not passed on, because it quotes a line of the file.
		return nil, errors.New(file + " is not an AWS credentials file: each line must be [PROFILE], NAME = VALUE " +
			"or a comment")
	}
	profile := map[string]string{}
	for _, section := range parsed.Sections() {
		// The configuration file has the form [profile NAME].
		title := strings.TrimPrefix(strings.TrimSpace(section.Name()), "profile ")
		if strings.Trim(title, ` "'`) == name {
			for _, key := range section.Keys() {
				profile[key.Name()] = key.Value()
			}
		}
	}
	return profile, nil
}

// readText reads a file in any of the encodings and with any of the line endings that editors and shells write.
func readText(file string) (string, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	if text, err = textfile.DecodeAll(text); err != nil {
		return "", fmt.Errorf("%s: %w", file, err)
	}
	return string(textfile.NormalizeNewlines(text)), nil
}
