package imagename

import (
	"regexp"
	"strings"
)

// ecrHost matches a private registry of Amazon ECR. Each partition of AWS has its own domain.
var ecrHost = regexp.MustCompile(`^\d{12}\.dkr[.-]ecr(-fips)?\.([a-z0-9-]+)\.([a-z0-9.-]+)$`)

// ECR returns the host of the API that issues the passwords of an Amazon ECR registry, and its region.
func ECR(registry string) (api, region string, ok bool) {
	m := ecrHost.FindStringSubmatch(strings.ToLower(registry))
	if m == nil {
		return "", "", false
	}
	service, region, domain := "ecr"+m[1], m[2], m[3]
	if rest, dualStack := strings.CutPrefix(domain, "on."); dualStack {
		domain = "api." + rest
	} else if m[1] == "" {
		service = "api.ecr"
	}
	return service + "." + region + "." + domain, region, true
}
