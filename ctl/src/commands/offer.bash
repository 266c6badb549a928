
# Offers options if the word starts with a dash or nothing else fits, and the names of contexts.
_vaylixctl_offer() {
    _vaylixctl "$@"
    local word words=() before="" names
    if (( COMP_CWORD > 2 )); then before="${COMP_WORDS[COMP_CWORD - 2]}"; fi
    case "$before $3" in
    *" --context" | "context use" | "context remove" | "context delete" | "context drop" | "context rm")
        names="$(vaylixctl context list 2>/dev/null | sed -e 1d -e 's/^[* ]*//' -e 's/ .*//')"
        COMPREPLY=()
        while read -r word; do
            if [[ -n "$word" && "$word" == "$2"* ]]; then COMPREPLY+=("$word"); fi
        done <<<"$names"
        return
        ;;
    esac
    if [[ -n "$2" ]]; then return; fi
    for word in "${COMPREPLY[@]}"; do
        if [[ "$word" != -* ]]; then words+=("$word"); fi
    done
    if (( ${#words[@]} )); then COMPREPLY=("${words[@]}"); fi
}
if (( BASH_VERSINFO[0] * 100 + BASH_VERSINFO[1] >= 404 )); then
    complete -F _vaylixctl_offer -o nosort -o bashdefault -o default vaylixctl
else
    complete -F _vaylixctl_offer -o bashdefault -o default vaylixctl
fi
