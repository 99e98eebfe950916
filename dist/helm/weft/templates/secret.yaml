{{- /*
A hook makes the Secret, so that it is no part of a revision: no rollback brings an earlier password back.
The key `applied` has a hash of each `password.value` that was written. A value that comes back with the values of an
earlier revision is thus not written again.
*/}}
{{- if .Values.password.create }}
{{- $data := lookup "v1" "Secret" .Release.Namespace .Values.password.secret | dig "data" dict }}
{{- $applied := get $data "applied" | b64dec }}
{{- $hash := .Values.password.value | sha256sum }}
{{- $isNew := and .Values.password.value (not (contains $hash $applied)) }}
{{- if or $isNew (not (hasKey $data "applied")) }}
{{- if $isNew }}
{{- $_ := set $data "password" (.Values.password.value | b64enc) }}
{{- else if not (get $data "password") }}
{{- $_ := set $data "password" (randAlphaNum 32 | b64enc) }}
{{- end }}
{{- $_ := set $data "applied" (printf "%s%s\n" $applied $hash | b64enc) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Values.password.secret }}
  namespace: {{ .Release.Namespace }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    # The Secret was part of the revisions of chart 0.2.0, so the upgrade from there would delete it.
    helm.sh/resource-policy: keep
data: {{ toJson $data }}
{{- end }}
{{- end }}
