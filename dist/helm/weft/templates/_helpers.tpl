{{/* A value as it was written. Helm reads numbers as floats, and would print long ones with an exponent. */}}
{{- define "weft.text" -}}
{{- if and (kindIs "float64" .) (eq . (floor .)) }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
{{- end }}

{{/* The image, by its tag, its digest or both. */}}
{{- define "weft.image" -}}
{{- .Values.image.repository }}
{{- if or .Values.image.tag (not .Values.image.digest) }}:{{ include "weft.text" (.Values.image.tag | default .Chart.AppVersion) }}{{ end }}
{{- with .Values.image.digest }}@{{ . }}{{ end }}
{{- end }}

{{/* The variables of a container, from a map. */}}
{{- define "weft.env" -}}
{{- range $name, $value := . }}
- name: {{ $name }}
  {{- if kindIs "map" $value }}
  valueFrom: {{ toJson $value }}
  {{- else }}
  value: {{ include "weft.text" $value | quote }}
  {{- end }}
{{- end }}
{{- end }}
