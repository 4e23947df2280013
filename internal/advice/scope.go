package advice

import (
	"context"
	"regexp"
	"slices"
	"strings"
)

// Scope holds what the user has selected on the command line. Without it, a suggested command would run against the
// default cluster. Settings from the environment are left out, because the next command inherits them.
type Scope struct {
	Context       string // --context
	Bootstrap     string // --bootstrap
	CommandConfig string // --command-config

	// Only `chronik top` takes these three.
	Admin          string // --admin
	AdminCA        string // --admin-ca
	AdminTokenFile string // --admin-token-file

	Dir string // the value of Dir in a step
}

type scopeKey struct{}

// NewContext returns a context that carries a scope.
func NewContext(ctx context.Context, scope Scope) context.Context {
	return context.WithValue(ctx, scopeKey{}, scope)
}

// FromContext returns the scope that ctx carries, or the zero scope.
func FromContext(ctx context.Context) Scope {
	scope, _ := ctx.Value(scopeKey{}).(Scope)
	return scope
}

// Command is like the function Command, but binds the step to the scope.
func (c Scope) Command(name string, args ...any) Step { return Command(name, args...).In(c) }

// clusterCommands matches the names of the commands that can connect to a cluster, and those of localCommands.
const clusterCommands = `produce|consume|top|doctor|partition reassign [a-z][a-z-]*|undelete(?: topic| group)?|` +
	`(?:archive|backup) (?:take-over|status|check)|` +
	`(?:topic|partition|group|txn|acl|user|quota|config|cluster|mirror) [a-z][a-z-]*`

var (
	clusterCommand = regexp.MustCompile(`^(?:` + clusterCommands + `)$`)
	commandInText  = regexp.MustCompile(`\bchronik (` + clusterCommands + `)\b`)

	// localCommands never connect, although the other commands of their groups do.
	localCommands = []string{"config show", "cluster init-config"}
	// localWithArgument read a directory or a store if they are given one, and connect otherwise.
	localWithArgument = []string{"doctor", "archive status", "backup status"}
	// noConnectionFlags are the flags of a step that does not connect, or that selects its cluster itself.
	noConnectionFlags = []string{"--help", "--dir", "--data-dir", "--live", "--context", "--bootstrap", "--admin"}
)

// flagsFor returns the connection flags that a step needs.
func (c Scope) flagsFor(s Step) []word {
	if !clusterCommand.MatchString(s.command) || slices.Contains(localCommands, s.command) {
		return nil
	}
	if s.Has("") && slices.Contains(localWithArgument, s.command) {
		return nil
	}
	for _, flag := range noConnectionFlags {
		// `cluster add-node` connects, and writes to its --dir.
		if s.Has(flag) && (flag != "--dir" || s.command != "cluster add-node") {
			return nil
		}
	}
	flags := Step{}.OptionalFlag("--context", c.Context).OptionalFlag("--bootstrap", c.Bootstrap)
	// An administrator runs `acl allow`, and not the user who was denied.
	if s.command != "acl allow" && !s.Has("--command-config") {
		flags = flags.OptionalFlag("--command-config", c.CommandConfig)
	}
	if s.command == "top" {
		flags = flags.OptionalFlag("--admin", c.Admin)
		flags = flags.OptionalFlag("--admin-ca", c.AdminCA)
		flags = flags.OptionalFlag("--admin-token-file", c.AdminTokenFile)
	}
	return flags.words
}

// renderedWord matches a space and the word after it, as Line renders it. A command in a sentence ends where no such
// word follows, for example at a semicolon or at a closing quote.
var renderedWord = regexp.MustCompile(`^ (?:(?:--[a-z-]+=)?(?:\$'[^']*'|'[^']*'(?:\\''[^']*')*)|[\w/.+:@%,=-]+)`)

// Complete adds the scope's flags to the commands in advice that was rendered elsewhere, and escapes the text. It is
// meant for a node's advice in a JSON field or in a Kafka error message, and must not be applied to other output.
// Quoted arguments stay unchanged, and so does a command that already selects a cluster.
func (c Scope) Complete(text string) string {
	text = Escape(text)
	var completed strings.Builder
	for {
		match := commandInText.FindStringSubmatchIndex(text)
		if match == nil {
			return completed.String() + text
		}
		step := Command(text[match[2]:match[3]])
		completed.WriteString(text[:match[1]])
		text = text[match[1]:]

		length := 0
		for {
			next := renderedWord.FindString(text[length:])
			if next == "" || (next == " chronik" && commandInText.MatchString(text[length:])) {
				break
			}
			if strings.HasPrefix(next, " --") && !step.Has("--") {
				name, _, _ := strings.Cut(next[1:], "=")
				step = step.Switch(name)
			} else if length == 0 && looksLikeLocation(next[1:]) {
				step = step.Arg(next[1:])
			}
			length += len(next)
		}
		for _, flag := range c.flagsFor(step) {
			completed.WriteString(" " + step.renderWord(flag))
		}
		completed.WriteString(text[:length])
		text = text[length:]
	}
}

// looksLikeLocation reports whether the word after a command is a path, a URL or a placeholder for one, as opposed to
// the next word of the sentence.
func looksLikeLocation(word string) bool {
	return strings.ContainsAny(word, "/'") || (word[0] >= 'A' && word[0] <= 'Z')
}
